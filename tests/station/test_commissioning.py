"""An engineer's calls, for a station on another member than the CA host; and the changes that could stop its line."""

import io
import shutil
import ssl
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest
from cameras import PASSWORD, SECRET, USER, WebCamera
from harness import Member, certificate, free_port
from harness.engineer import Engineer
from line import PROGRAM, Line, verdict
from parts import SETTINGS, SIZE, Part, Scene
from PIL import Image


class OddServer(HTTPServer):
    """No camera but at `/board`. It has a text that nobody may get to read."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Odd)
        self.paths, self.scene, self.url = [], Scene(), f"http://127.0.0.1:{self.server_port}"


class Odd(BaseHTTPRequestHandler):
    server: OddServer

    def do_GET(self):
        self.server.paths.append(self.path)
        if self.path == "/board":
            # A part that fills the region, in a larger image.
            image, file = Image.new("L", (300, 200), 255), io.BytesIO()
            image.paste(self.server.scene.image(), (150, 50))
            image.save(file, "PNG")
            status, body = 200, file.getvalue()
        else:
            status, body = {"/moved": 302, "/page": 200}.get(self.path, 500), b"internal text"
        self.send_response(status, "internal text")
        self.send_header("Location", "/target")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


@pytest.fixture(scope="module")
def odd():
    with OddServer() as server:
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture(scope="module")
def line(tmp_path_factory, models):
    home = tmp_path_factory.mktemp("commissioning")
    with Line(home, [], models=shutil.copytree(models, home / "models")) as line:
        line.wait_for_models(["reader", "other"])
        yield line


@pytest.fixture(scope="module")
def belt(line):
    member = Member(line.data_dir.parent, "belt", role="gateway", binary=PROGRAM)
    member.join_token = line.command("token", "create", "--role", "gateway")["token"]
    with member:
        line.wait_until(lambda: all(one.rpc("cluster.status").get("alive") == 2 for one in [line, member]))
        yield member


@pytest.fixture(scope="module")
def engineer(line, belt):
    return Engineer(line)


def table(name, camera, **keys):
    return {"name": name, "member": "belt", "model": "reader", "deadline": "10s", "camera": camera, "camera_delay": "0s", **keys}


def files_with(member, text):
    # Unlike `rglob`, grep goes on when the member renames a file meanwhile.
    found = subprocess.run(["grep", "-rlsF", "--", text, member.data_dir], capture_output=True, text=True, check=False)
    return [Path(file).parent.name for file in found.stdout.splitlines()]


def test_a_camera_test_gives_a_fixed_error_and_follows_no_redirect(engineer, odd, web):
    for camera, code in [
        (f"{odd.url}/moved", "camera_redirect"),
        (f"{odd.url}/page", "camera_not_an_image"),
        (f"{odd.url}/broken", "camera_not_an_image"),
        (f"http://127.0.0.1:{free_port()}/", "camera_unreachable"),
        (web.url("snapshot", "locked"), "camera_login"),
    ]:
        response = engineer.test(table("probe", camera))
        assert (response.status, code.encode() in response.body, b"internal" in response.body) == (502, True, False), response
    assert "/target" not in odd.paths


@pytest.mark.parametrize(
    ("keys", "words"),
    [
        ({"camera_command": ["true"]}, "only an administrator"),
        ({"camera_user": "a", "camera_password_file": "key.pem"}, "only an administrator"),
        ({"camera_ca_file": "ca.pem"}, "only an administrator"),
        ({"camera_delay": "none"}, 'camera_delay = "'),
        ({"camera": "/tmp/image.png"}, "camera"),
        ({"camera": "/dev/../tmp/image.png"}, "camera"),
        ({"camera": "http://a:b@127.0.0.1/"}, "their own fields"),
        ({"pass = 'OK'\n[gateway]\nrecent": 1}, "is not a key"),
        ({"trigger": {"kind": "timer"}}, "interval is missing"),
        ({"member": "nobody"}, "no member is called"),
    ],
)
def test_settings_beyond_the_right_are_rejected(engineer, odd, keys, words):
    assert words in engineer.error("stations.apply", settings=table("rejected", odd.url) | keys)


def test_a_password_goes_to_the_station_s_member_alone_and_stays_with_its_address(engineer, line, belt, web):
    settings = table("locked", web.url("snapshot", "first"), camera_user=USER)
    assert engineer.test(settings, password=PASSWORD).body.startswith(b"\xff\xd8")
    assert SECRET not in str(engineer.apply(settings, password=PASSWORD))
    assert line.inspect("locked") == Part(0).verdict
    belt.wait_until(lambda: files_with(belt, SECRET) == ["secrets"])
    assert files_with(line, SECRET) == []
    assert all(SECRET not in member.logs() for member in [line, belt])
    stored = engineer.call("stations.settings", station="locked")
    assert (stored["settings"], stored["has_password"]) == (settings, True)

    # The stored one serves the same address, and no other.
    assert engineer.test(settings).status == 200
    moved = settings | {"camera": web.url("snapshot", "second")}
    assert b"a stored password is dropped" in engineer.test(moved).body
    assert "is dropped" in engineer.error("stations.apply", settings=moved, revision=stored["revision"])
    del moved["camera_user"]
    engineer.apply(moved)
    assert files_with(belt, SECRET) == []
    assert "in the meantime" in engineer.error("stations.remove", station="locked", revision=stored["revision"])
    engineer.call("stations.remove", station="locked", revision=engineer.call("stations.settings", station="locked")["revision"])
    line.wait_until(lambda: not line.station("locked"))


def test_a_changed_password_is_used_at_once_and_a_deleted_one_is_not_called_stored(engineer, line, web):
    def stored():
        return engineer.call("stations.settings", station="typo")

    settings = table("typo", web.url("snapshot", "typo"), camera_user=USER)
    engineer.apply(settings, password=PASSWORD)
    assert line.inspect("typo") == Part(0).verdict
    engineer.apply(settings, password="mistyped")
    line.wait_until(lambda: "rejects the login" in str(line.station("typo")["problems"]))

    engineer.call("stations.remove", station="typo", revision=stored()["revision"])
    line.wait_until(lambda: not line.station("typo"))
    assert "its camera's password was deleted" in line.run("config", "undo").stderr
    line.wait_until(lambda: stored()["settings"] and not stored()["has_password"])
    assert b"camera_no_password" in engineer.test(settings).body
    engineer.apply(settings, password=PASSWORD)
    line.wait_until(lambda: stored()["has_password"])
    engineer.call("stations.remove", station="typo", revision=stored()["revision"])
    line.wait_until(lambda: not line.station("typo"))


def test_a_new_password_gets_a_file_of_its_own_and_outlasts_an_undo_and_a_restore(engineer, line, belt, web):
    def files():
        return {file.name: file.read_text() for file in (belt.data_dir / "secrets").glob("camera-renewed-*")}

    def runs_with(deadline_ms):
        line.wait_until(lambda: line.station("renewed").get("deadline_ms") == deadline_ms)
        assert line.inspect("renewed") == Part(0).verdict

    settings = table("renewed", web.url("snapshot", "renewed"), camera_user=USER)
    engineer.apply(settings, password="expired")
    [old] = files()
    engineer.apply(settings | {"deadline": "11s"}, password=PASSWORD)
    assert old not in files() and list(files().values()) == [PASSWORD]
    runs_with(11_000)
    line.command("config", "undo")
    runs_with(10_000)
    engineer.apply(settings, password=PASSWORD)
    line.command("stations", "restore", "renewed")
    runs_with(11_000)

    # Another user's password is of no use to the earlier revisions.
    engineer.apply(settings | {"camera_user": "other"}, password="another")
    assert "was deleted" in line.run("stations", "restore", "renewed").stderr
    revisions = engineer.call("stations.history", station="renewed")["revisions"]
    assert [[lack["code"] for lack in one["lacks"]] for one in revisions[:2]] == [[], ["password"]]
    engineer.call("stations.remove", station="renewed", revision=revisions[0]["revision"])
    assert not files()


def test_a_camera_s_own_certificate_is_trusted_once_it_is_given(engineer, line, tmp_path):
    tls, (own, key) = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), certificate(tmp_path)
    tls.load_cert_chain(own, key)
    with WebCamera(tls=tls) as camera:
        settings = table("secure", camera.url("stream", "secure"), camera_user=USER)
        assert b"camera_certificate" in engineer.test(settings, password=PASSWORD).body
        assert engineer.test(settings, password=PASSWORD, certificate=own.read_text()).status == 200
        engineer.apply(settings, password=PASSWORD, certificate=own.read_text())
        assert line.inspect("secure") == Part(0).verdict


def test_another_gateway_names_the_ca_host(engineer, line, belt):
    elsewhere = Engineer(belt, engineer.key)
    belt.wait_until(lambda: f"gateway of line at {line.http}" in elsewhere.error("stations.settings", station="any"))


def test_the_model_gets_the_region_and_a_change_is_undone(engineer, line, odd):
    region = [150, 50, 150 + SIZE, 50 + SIZE]
    odd.scene.part = Part(77, is_bad=True)
    engineer.apply(table("board", f"{odd.url}/board", region=region, record=True))
    assert line.inspect("board") == odd.scene.part.verdict
    [record] = line.wait_until(lambda: line.command("records", "--station", "board", "--verdict", "nok")["records"])
    image = engineer.send("GET", f"/v1/records/{record['id']}/image").body
    assert (record["prediction"]["region"], Image.open(io.BytesIO(image)).size) == (region, (300, 200))

    engineer.apply(table("board", f"{odd.url}/board", region=[250, 50, 350, 150]))
    line.wait_until(lambda: line.station("board").get("region") == [250, 50, 350, 150])
    line.wait_for_camera("board")
    assert "region" in line.trigger("board")["error"]["message"]

    last = line.command("config", "history")[0]
    assert ("anna" in last["author"], last["keys"]) == (True, ["stations.board"])
    line.command("config", "undo")
    line.wait_until(lambda: line.station("board").get("region") == region)
    assert line.inspect("board") == odd.scene.part.verdict


def test_settings_are_pushed_alone_and_a_rollback_that_breaks_a_station_needs_a_flag(engineer, line, odd, tmp_path):
    odd.scene.part = Part(5)
    engineer.apply(table("guarded", f"{odd.url}/board", region=[150, 50, 150 + SIZE, 50 + SIZE], model="other"))
    assert line.inspect("guarded") == odd.scene.part.verdict_by(2)

    def push(settings, version):
        (tmp_path / "model.toml").write_text(settings)
        done = line.run("models", "push", tmp_path / "model.toml", "--name", "other", "--force")
        assert (done.returncode, "the station guarded" in done.stderr) == (0, True), done.stderr
        line.wait_until(lambda: (response := line.fetch("/v2/models/other")) and response.json()["versions"] == [version])

    push(SETTINGS.split("[predict.verdict]")[0], "2")
    push(SETTINGS.replace('ok = ["good"]', 'ok = ["bad"]'), "3")
    assert verdict(line.trigger("guarded")) == ("NOK", odd.scene.part.verdict_by(2)[1])

    rejected = line.run("models", "rollback", "other")
    assert rejected.returncode == 1 and "the station guarded" in rejected.stderr and "--break-dependents" in rejected.stderr
    assert line.trigger("guarded")["model_version"] == "3"
    assert line.run("models", "rollback", "other", "--break-dependents").returncode == 0
    line.wait_until(lambda: line.trigger("guarded")["result"] == "error")
    # One that mends the line needs none.
    assert line.run("models", "rollback", "other", "--to", "1").returncode == 0
    assert line.inspect("guarded") == odd.scene.part.verdict_by(2)

    unloaded = engineer.send("POST", "/v2/repository/models/other/unload", {})
    assert (unloaded.status, "the station guarded" in unloaded.headers["x-lineside-warning"]) == (200, True)


def test_a_locked_ca_key_is_named(engineer, line, tmp_path):
    (tmp_path / "passphrase").write_text("a passphrase of some length\n")
    (tmp_path / "passphrase").chmod(0o600)
    assert line.run("certs", "passphrase", "--new-passphrase-file", tmp_path / "passphrase").returncode == 0
    assert "the CA key has a passphrase" in engineer.error("stations.apply", settings=table("late", "http://127.0.0.1:1/"))
