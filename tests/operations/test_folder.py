"""`lineside export`, `diff` and `apply` on one member."""

import hashlib
import json
import re
import shutil
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from folders import RESULTS, Folder, camera, model_bytes, result, station
from harness import ROOT, Member, copy_models, run


def revisions(member):
    return member.command("config", "history")


def files(path):
    return {file.relative_to(path): file.read_bytes() for file in path.rglob("*") if file.is_file()}


def test_a_folder_is_applied_in_order_and_only_once(folder, press):
    copy_models(folder.path / "models", ["tray-inspection", "part-finder", "surface-defects"])
    folder.model("gauge", "Mul")
    folder.write("models/gauge/model.toml", "instances.count = 2\n")
    key = folder.key("shop", "--model", "gauge")
    with camera() as url:
        folder.write("settings.toml", 'gateway.deadline = "30s"\n' + station("press", url))
        assert folder.diff()["settings/gateway.deadline"]["fields"] == [{"field": "", "old": None, "new": '"30s"'}]
        assert set(folder.apply().values()) == {"create"}
        assert (result(press, "gauge", key), result(press, "part-finder", key)) == (12, 403)
        assert press.call("/v1/stations/press-1/trigger", {})["result"] == "NOK"

        history, models = revisions(press), files(press.data_dir / "copies")
        assert folder.apply("--prune") == {}
        assert (revisions(press), files(press.data_dir / "copies")) == (history, models)

        (folder.path / "models/gauge/model.toml").unlink()
        assert {"field": "model.toml instances.count", "old": "2", "new": None} in folder.diff()["models/gauge"]["fields"]
        assert folder.apply() == {"models/gauge": "update"}
        press.command("export", folder.path.with_name("copy"))
        assert [file.name for file in files(folder.path.with_name("copy") / "models/gauge")] == ["model.onnx"]

        # What the pipeline and the station use stays, and so does what no `apply` created.
        press.command("models", "push", ROOT / "models/repository/add")
        for name in "gauge", "part-finder", "surface-defects":
            shutil.rmtree(folder.path / "models" / name)
        (folder.path / "clients.toml").unlink()
        assert folder.apply() == {}
        assert folder.apply("--prune") == {"models/gauge": "remove", "keys/shop": "remove"}
        press.wait_until(lambda: (result(press, "gauge"), result(press, "add", key), result(press, "add")) == (404, 401, 8))
        shutil.rmtree(folder.path / "models")
        assert folder.apply("--prune") == {"models/tray-inspection": "remove", "models/part-finder": "remove"}
        assert press.call("/v1/stations/press-1/trigger", {})["result"] == "NOK"
    (folder.path / "settings.toml").unlink()
    assert "the folder is empty" in folder.rejection("--prune")


def test_one_fault_anywhere_changes_nothing(folder, press):
    folder.model("first", "Add")
    folder.write("settings.toml", 'gateway.x_ratelimit = true\n')
    folder.key("shop")
    good, login = files(folder.path), 'camera_user = "anna"\ncamera_password_file = "door"'
    faults = [
        ("models/second/1/model.onnx", (ROOT / "models/test/broken/1/model.onnx").read_bytes(), "second"),
        ("models/first/model.toml", "instnaces = 2\n", "instnaces"),
        ("models/chain/model.toml", '[[steps]]\nname = "a"\nmodel = "absent"\n', "absent"),
        ("settings.toml", 'gateway.deadline = "soon"\n', "gateway.deadline"),
        ("settings.toml", station("press", "http://127.0.0.1:9/", login), "secrets/door"),
        ("setings.toml", "", "setings.toml"),
        ("clients.toml", '[[keys]]\nname = "shop"\n', "id is missing"),
        ("huggingface.toml", 'text = "hf.co/owner/text"\n', "COMMIT"),
    ]
    for name, content, cause in faults:
        folder.write(name, content)
        assert cause in folder.rejection(), name
        assert (revisions(press), press.command("keys", "list"), result(press, "first")) == ([], [], 404), name
        shutil.rmtree(folder.path)
        for path, content in good.items():
            folder.write(path, content)
    assert press.run("diff", folder.path / "absent").returncode > 1
    assert len(folder.apply()) == 3


def test_work_at_the_line_is_a_conflict(folder, press):
    folder.model("gauge", "Add")
    folder.write("settings.toml", 'gateway.deadline = "30s"\n')
    old, gone = folder.key("shop"), folder.key("lab")
    folder.apply()
    folder.model("gauge", "Mul")
    folder.apply()

    press.command("models", "rollback", "gauge")
    press.command("config", "set", "gateway.deadline=20s")
    new = press.command("keys", "rotate", "shop", "--grace", "0s")["key"]
    press.command("keys", "revoke", "lab")
    folder.model("other", "Sub")
    names = ["keys/lab", "keys/shop", "models/gauge", "settings/gateway.deadline"]
    assert sorted(name for name, change in folder.diff().items() if change["conflict"]) == names
    message = folder.rejection()
    assert all(name in message for name in names) and "--overwrite keys/lab" not in message
    assert "never returns" in folder.rejection(*(word for name in names for word in ["--overwrite", name]))
    press.wait_until(lambda: [result(press, "gauge", key) for key in (old, gone, new)] == [401, 401, 8])
    assert result(press, "other") == 404

    # The folder takes the line's work, and an old commit still does not bring the rolled back version back.
    press.command("export", folder.path, "--force")
    assert not folder.diff()
    folder.model("gauge", "Mul", version=max(int(path.name) for path in (folder.path / "models/gauge").iterdir()))
    folder.replace("settings.toml", "20s", "10s")
    assert "rolled back" in folder.rejection()
    assert folder.apply("--overwrite", "models/gauge") == {"models/gauge": "update", "settings/gateway.deadline": "update"}
    assert result(press, "gauge", new) == 12
    press.command("config", "undo")
    assert folder.diff()["settings/gateway.deadline"]["fields"] == [{"field": "", "old": '"20s"', "new": '"10s"'}]


def test_secrets_stay_out_of_the_folder_and_in_the_cluster(folder, press, tmp_path):
    (tmp_path / "pushed.toml").write_text(station("press", "http://anna:hunter2@127.0.0.1:9/", ""))
    press.command("models", "push", ROOT / "models/repository/surface-defects")
    press.command("config", "push", tmp_path / "pushed.toml")
    key = press.command("keys", "create", "--name", "shop")["key"]
    assert press.command("export", folder.path)["secrets"] == ["the secret in settings/stations.press-1"]
    assert not any(secret.encode() in content for content in files(folder.path).values() for secret in ["hunter2", key[-20:]])

    folder.replace("settings.toml", '"20s"', '"15s"')
    assert "hunter2" not in press.run("diff", folder.path).stdout
    assert folder.apply() == {"settings/stations.press-1": "update"}
    assert "hunter2" in (press.data_dir / "settings.toml").read_text()
    with Member(tmp_path / "new") as new:
        assert "the secret in settings/stations.press-1" in Folder(folder.path, new).rejection()


def test_a_ci_job_applies_until_its_certificate_is_revoked(folder, press, tmp_path):
    press.command("certs", "admin", "--name", "ci", "--expires", "365d", "--out", tmp_path / "ci")
    folder.model("gauge", "Sub")
    key = folder.key("shop")

    def apply(identity):
        flags = ["--identity", identity, "--connect", press.address["members"], "--data-dir", tmp_path / "office"]
        return run("apply", folder.path, *flags)

    assert "needs an admin" in apply(press.data_dir / "identity").stderr
    done = apply(tmp_path / "ci")
    assert done.returncode == 0, done.stderr
    assert result(press, "gauge", key) == 4
    press.command("certs", "revoke", "ci")
    folder.model("gauge", "Mul")
    assert apply(tmp_path / "ci").returncode
    assert result(press, "gauge", key) == 4


def test_a_revision_on_hugging_face_is_downloaded_once(folder, press, tmp_path):
    commits, asked = {"a" * 40: model_bytes("Pow"), "b" * 40: model_bytes("Min")}, []

    class Hub(BaseHTTPRequestHandler):
        def do_GET(self):
            asked.append(self.path)
            commit, body = next((commit, body) for commit, body in commits.items() if commit in self.path)
            lfs = {"oid": hashlib.sha256(body).hexdigest(), "size": len(body)}
            if "/api/" in self.path:
                listing = [{"type": "file", "path": "model.onnx", "size": len(body), "lfs": lfs}]
                body = json.dumps(listing if "/tree/" in self.path else {"sha": commit}).encode()
            self.send_response(200)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    with ThreadingHTTPServer(("127.0.0.1", 0), Hub) as hub:
        threading.Thread(target=hub.serve_forever, args=[0.05], daemon=True).start()
        settings = {"HF_ENDPOINT": f"http://127.0.0.1:{hub.server_port}", "LINESIDE_CACHE": str(tmp_path / "cache")}
        for commit, operator in zip(commits, ["Pow", "Min"], strict=True):
            folder.write("huggingface.toml", f'gauge = "hf.co/plant/gauge/tree/{commit}"\n')
            done = run("apply", folder.path, "--data-dir", press.data_dir, settings=settings)
            assert done.returncode == 0, done.stderr
            assert result(press, "gauge") == RESULTS[operator]
        asked.clear()
        assert "nothing changes" in run("apply", folder.path, "--data-dir", press.data_dir, settings=settings).stdout
        assert not asked
        hub.shutdown()
    press.command("export", tmp_path / "copy")
    assert "b" * 40 in (tmp_path / "copy/huggingface.toml").read_text() and not list((tmp_path / "copy").rglob("*.onnx"))


def test_a_grace_period_ends_with_the_folder(folder, press):
    folder.model("gauge", "Add")
    old = folder.key("shop")
    folder.apply()
    new = press.command("keys", "rotate", "shop", "--grace", "7d")["key"]
    press.command("export", folder.path, "--force")
    assert not folder.diff() and result(press, "gauge", old) == 8
    folder.write("clients.toml", re.sub(r"previous_.*\n", "", (folder.path / "clients.toml").read_text()))
    assert folder.apply() == {"keys/shop": "update"}
    assert [result(press, "gauge", key) for key in (old, new)] == [401, 8]


def test_versions_that_clients_call_by_number_follow_the_folder(folder, press):
    for name, versions in [("all", '"all"'), ("first", "[1]")]:
        folder.write(f"models/{name}/model.toml", f"versions = {versions}\n")
        folder.model(name, "Add")
        folder.model(name, "Sub", version=2)
    folder.apply()
    assert [result(press, model) for model in ("all/versions/1", "all", "first")] == [8, 4, 8]
    shutil.rmtree(folder.path / "models/all/2")
    folder.apply("--prune")
    press.wait_until(lambda: [result(press, model) for model in ("all/versions/1", "all/versions/2", "all")] == [8, 404, 8])

    folder.model("all", "Mul")
    assert "its files cannot change" in folder.rejection("--overwrite", "models/all")
    folder.write("models/first/model.onnx", model_bytes("Mul"))
    assert "model.onnx is beside its directory" in folder.rejection()


def test_an_export_keeps_the_folder_s_canary_and_no_removed_label(tmp_path):
    with Member(tmp_path, settings={"LINESIDE__MEMBER__LABELS": "line=4"}) as press:
        folder = Folder(tmp_path / "plant", press)
        folder.model("gauge", "Add")
        folder.write("models/gauge/model.toml", 'rollout = "10% 30m"\n')
        folder.write("settings.toml", 'gateway.deadline = "30s"\n')
        folder.write("settings/line=4.toml", 'gateway.deadline = "10s"\n')
        folder.apply()
        folder.model("gauge", "Max")
        (folder.path / "settings/line=4.toml").rename(folder.path / "settings/line=5.toml")
        assert "label line=5" in folder.diff()["settings/line=5/gateway.deadline"]["conflict"]["reason"]
        (folder.path / "settings/line=5.toml").unlink()
        assert "as a canary" in press.run("apply", folder.path, "--prune").stdout
        before = files(folder.path)
        press.command("export", folder.path, "--force")
        assert {path.name for path in files(folder.path).keys() - before.keys()} == {"lineside.lock", ".gitattributes"}
        assert before.items() <= files(folder.path).items() and not folder.diff()


def test_undo_skips_a_push_that_only_spelled_a_value_differently(press):
    for value in "9s", "2s", "2000ms":
        press.command("config", "set", f"gateway.deadline={value}")
    press.command("config", "undo")
    assert '"9s"' in (press.data_dir / "settings.toml").read_text()
