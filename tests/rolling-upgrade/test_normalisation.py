"""Models that 0.7.0 served without a stated normalisation keep their meaning, wherever they go."""

import shutil
import subprocess

import pytest
from harness import BINARY, ROOT, Member, run

COLOR = ROOT / "models/repository/color"
GREEN = (ROOT / "models/samples/color/green.png").read_bytes()
SETTINGS = (COLOR / "model.toml").read_text().replace("scale = 0.003921569\n", "")
NAMES = ["local", "pushed", "step", "pipeline"]
PIPELINE = '[[steps]]\nname = "s"\nmodel = "step"\n[verdict]\nrequire = [{ step = "s", labels = ["green"], count = 1 }]\n'


def put(directory, name, settings=SETTINGS):
    """Writes the sample with a `doc_string`, so that each name has a graph of its own."""
    directory.mkdir(exist_ok=True)
    if settings:
        (directory / f"{name}.toml").write_text(settings)
    (graph := directory / f"{name}.onnx").write_bytes(
        (COLOR / "1/model.onnx").read_bytes() + b"\x32\x10" + name.encode().ljust(16)
    )
    return graph


def result(member, model, version=1):
    response = member.wait_until(lambda: member.fetch(f"/v2/models/{model}/versions/{version}/predict", GREEN)).json()
    return response["verdict"], response.get("labels")


def wait_for_own(member, names):
    """Waits until the member itself serves these models."""

    def served():
        rows = member.rpc("cluster.members").get("members", [])
        own = [model for row in rows if row["name"] == member.name for model in (row.get("member") or {}).get("models", [])]
        return {model["name"] for model in own if model["state"] == "READY"}

    member.wait_until(lambda: served() >= set(names))


def joining(home, name, founder):
    member = Member(home, name)
    member.join_token = founder.command("token", "create")["token"]
    return member


@pytest.fixture
def press(tmp_path):
    """A member of 0.7.0 with a model in its repository, a pushed one, and a pipeline whose step has no verdict."""
    put(models := tmp_path / "models", "local")
    put(models, "step", SETTINGS.partition("[predict.verdict]")[0])
    (models / "pipeline.toml").write_text(PIPELINE)
    released = subprocess.check_output([ROOT / "tests/released/binary", "54defd9"], text=True).strip()
    with Member(tmp_path, models=models, binary=released) as press:
        press.command("models", "push", put(tmp_path / "export", "pushed"))
        wait_for_own(press, NAMES)
        yield press


def test_they_travel_with_replicas_inheriting_pushes_and_pulls(press, tmp_path):
    expected = result(press, "local")
    assert expected[0] == "OK"
    with joining(tmp_path, "weld", press) as weld:
        wait_for_own(weld, NAMES)
    press.stop()
    press.binary = BINARY
    wait_for_own(press.start(), NAMES)
    assert [result(press, "local"), result(press, "pushed"), result(press, "pipeline")[0]] == [expected, expected, "OK"]
    assert (tmp_path / "models/local.toml").read_text() == SETTINGS

    with joining(tmp_path, "paint", press) as paint:
        wait_for_own(paint, NAMES)
        paint.stop()
        wait_for_own(paint.start(), NAMES)

    press.command("models", "push", put(tmp_path / "export", "retrained", None), "--name", "pushed")
    assert result(press, "pushed", 2) == expected
    press.command("models", "pull", "local", "--to", tmp_path / "pulled")
    with Member(tmp_path, "other-plant", models=tmp_path / "pulled") as other:
        assert result(other, "local") == expected


def test_a_new_model_is_rejected_also_after_a_restart(press, tmp_path):
    checked = run("models", "check", tmp_path / "models")
    assert (checked.returncode, checked.stdout.count("UNAVAILABLE")) == (1, 2), checked.stdout
    press.stop()
    press.binary = BINARY
    wait_for_own(press.start(), NAMES)
    pushed = press.run("models", "push", put(tmp_path / "export", "new"))
    assert (pushed.returncode != 0, "`scale = 1` for 0 to 255" in pushed.stderr) == (True, True), pushed.stderr

    press.stop()
    put(tmp_path / "models", "new")
    wait_for_own(press.start(), NAMES)
    press.wait_until(lambda: "a verdict needs the normalisation" in press.run("models", "new").stdout)


def test_a_restored_backup_keeps_them(press, tmp_path):
    expected = result(press, "local")
    (key := tmp_path / "backup.key").touch(0o600)
    key.write_text("correct horse battery staple\n")
    press.command("backup", tmp_path / "nas", "--passphrase-file", key)
    press.stop()
    shutil.rmtree(tmp_path / "models")
    spare = Member(tmp_path, "spare")
    restored = spare.run("restore", tmp_path / "nas", "--passphrase-file", key)
    assert restored.returncode == 0, restored.stderr
    with spare:
        wait_for_own(spare, NAMES)
        assert [result(spare, "local"), result(spare, "pushed")] == [expected, expected]
