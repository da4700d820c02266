"""Backups of running members, and the machines that replace them."""

import base64
import filecmp
import itertools
import json
import os
import shutil
import signal
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
from harness import BINARY, ROOT, Member, copy_models, free_port, request

IMAGES = sorted((ROOT / "models/samples/surface-defects").glob("scratch-*.png"))
MODEL = "surface-defects"
RECORDING = f'[records]\nmodels = ["{MODEL}"]\nok_image_share = 1.0\n'
LOGIN = "Basic " + base64.b64encode(b"viewer:lens cap").decode()


class Camera(BaseHTTPRequestHandler):
    images = itertools.cycle(IMAGES)

    def do_GET(self):
        is_known = self.headers["Authorization"] == LOGIN
        body = next(self.images).read_bytes() if is_known else b""
        self.send_response(200 if is_known else 401)
        self.send_header("WWW-Authenticate", 'Basic realm="camera"')
        self.send_header("Content-Type", "image/png")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


@pytest.fixture
def camera():
    with ThreadingHTTPServer(("127.0.0.1", 0), Camera) as server:
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}/snapshot"
        server.shutdown()


def secret(path, text):
    path.parent.mkdir(exist_ok=True)
    path.touch(0o600)
    path.write_text(text + "\n")
    return path


@pytest.fixture
def small_disk(tmp_path):
    """A file system of 8 MiB. It is mounted in the namespace of a process, and reached through that."""
    (mount := tmp_path / "mount").mkdir()
    script = 'mount -t tmpfs -o size=8m tmpfs "$0"; echo; exec cat'
    command = ["unshare", "--map-root-user", "--mount", "sh", "-ec", script, mount]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout and holder.stdout.readline()
        yield Path(f"/proc/{holder.pid}/root{mount}")


def machine(home, name, settings, **options):
    """A member whose own settings and models are in `home/name-disk`, beside its data directory."""
    disk = home / f"{name}-disk"
    file = secret(disk / "own.toml", settings)
    models = copy_models(disk / "models", ["add", MODEL])
    return Member(home, name, models=models, settings={"LINESIDE_CONFIG": str(file)}, **options)


def destroy(member):
    member.kill()
    shutil.rmtree(member.data_dir)
    shutil.rmtree(f"{member.data_dir}-disk")


def spare(home):
    """An empty machine, which is told nothing but its ports."""
    flags = ["--no-mdns", "--listen", f"127.0.0.1:{free_port()}", "--http", f"127.0.0.1:{free_port()}"]
    return Member(home, "spare", flags=flags, settings={"LINESIDE__JOBS__DISK_FREE_PERCENT": "0"})


def inspect(member, number):
    return member.call(f"/v2/models/{MODEL}/predict?part=P{number}", IMAGES[number % len(IMAGES)].read_bytes())


def records(member, key):
    """The records with their images, by part number. Their ids end in that of their member."""
    headers, found = {"X-Api-Key": key}, {}
    for record in member.wait_until(lambda: member.fetch("/v1/records?limit=1000", headers=headers)).json()["records"]:
        image = request(member.http, "GET", f"/v1/records/{record['id']}/image", headers=headers)
        assert image.status == 200, (record, image)
        found[record["part"]] = ({**record, "id": record["id"].split("-")[0]}, image.body)
    return found


def tree(directory):
    return {path: path.is_file() and path.read_bytes() for path in directory.rglob("*")}


def release(commit):
    return subprocess.check_output([ROOT / "tests/released/binary", commit], text=True).strip()


@pytest.mark.parametrize("commit", [None, pytest.param("0fd72e1", marks=pytest.mark.full)])
def test_two_commands_replace_the_only_machine(tmp_path, nas, camera, commit):
    password = secret(tmp_path / "press-disk/camera.key", "lens cap")
    keys = {"name": "eye", "member": "press", "model": MODEL, "deadline": "10s", "camera": camera, "camera_delay": "0s"}
    keys |= {"camera_user": "viewer", "camera_password_file": str(password)}
    station = "[[stations]]\n" + "".join(f"{key} = {json.dumps(value)}\n" for key, value in keys.items())
    with machine(tmp_path, "press", station, binary=release(commit) if commit else BINARY) as press:
        press.wait_for_models(["add", MODEL])
        press.command("config", "push", secret(tmp_path / "push.toml", RECORDING))
        key = press.command("keys", "create", "--name", "anna", "--method", "records")["key"]
        # Too long for a row of the database.
        body = b'{"a": [1], "b": [2]}' + b" " * 100_000
        headers = {"Prefer": "respond-async", "Content-Type": "application/json"}
        job = press.post("/v2/models/add/generate", body, headers).json()["id"]
        for number in range(5):
            inspect(press, number)
        press.wait_until(lambda: len(records(press, key)) == 5)
        newest = press.command("records", "--limit", "1")["records"][0]
        press.command("records", "correct", newest["id"], "ok")
        before = records(press, key)

        press.binary = BINARY
        # 0.4.0 does not note where its own settings are.
        own = ["--config", tmp_path / "press-disk/own.toml"] if commit else []
        notes = press.command("backup", *nas, *own)["notes"]
        assert notes == [], "a new path of the data directory needs a row in member/backup/src/layout.rs"
        old = press.address["node"]
        (work := tmp_path / "work").mkdir()
        stores = press.command("backup", "drill", *nas, "--work-dir", work)["stores"]
        assert all(stores[name] for name in ["ca", "records", "jobs"]) and not os.listdir(work)
        destroy(press)

    new = spare(tmp_path)
    restored = new.run("restore", *nas)
    assert restored.returncode == 0 and "second writer" in restored.stderr, restored
    assert json.loads((new.data_dir / "state/budgets").read_text().splitlines()[1])["lost"]
    with new:
        new.wait_for_models(["add", MODEL])
        assert new.address["node"] != old
        # 0.4.0 returns its records without these fields.
        added = {"recipe_revision": None, "image_buffered": False, "client": None}
        assert records(new, key) == {part: (added | record, image) for part, (record, image) in before.items()}
        new.wait_until(lambda: request(new.http, "GET", f"/v1/predictions/{job}").json().get("status") == "succeeded")
        new.wait_until(lambda: new.post("/v1/stations/eye/trigger", {}).json().get("result") == "NOK")
        assert new.fetch(f"/v1/records/{newest['id']}/image", headers={"X-Api-Key": key}).body == before[newest["part"]][1]
        assert new.command("keys", "create", "--name", "bert")["key"]
        assert new.command("backup", *nas)["number"] == 2


def test_a_restore_that_fails_changes_nothing(tmp_path, nas):
    with Member(tmp_path) as press:
        press.command("backup", *nas)
        assert "in use" in press.run("restore", *nas).stderr
    before = tree(press.data_dir)
    assert "not empty" in press.run("restore", *nas).stderr
    assert tree(press.data_dir) == before

    new = spare(tmp_path)
    wrong = new.run("restore", nas[0], "--passphrase-file", secret(tmp_path / "wrong", "other plain words"))
    assert wrong.returncode == 1 and "passphrase is wrong" in wrong.stderr, wrong
    for pack in (tmp_path / "nas/packs").iterdir():
        pack.write_bytes(bytes(8) + pack.read_bytes()[8:])
    for command in [["restore"], ["backup", "verify"], ["backup", "drill"]]:
        damaged = new.run(*command, *nas)
        assert damaged.returncode == 1 and "damaged" in damaged.stderr, damaged
    assert not new.data_dir.exists()


def scheduled(home, nas):
    nas[0].mkdir()
    values = {"DIRECTORY": nas[0], "PASSPHRASE_FILE": nas[2], "INTERVAL": "1s", "KEEP": 2}
    return Member(home, settings={f"LINESIDE__BACKUP__{key}": str(value) for key, value in values.items()})


def problem(member):
    done = member.run("status")
    return done.stdout if done.returncode == 3 else ""


@pytest.mark.full
def test_a_schedule_keeps_the_newest_and_reports_a_missing_mount(tmp_path, nas):
    with scheduled(tmp_path, nas) as press:
        press.wait_until(lambda: (nas[0] / "backups/000003").exists() and not (nas[0] / "backups/000001").exists())
        press.wait_until(lambda: b"\nlineside_backup_age_seconds " in request(press.http, "GET", "/metrics").body)
        press.wait_until(lambda: "on the same disk" in press.run("status").stdout)
        away = nas[0].rename(tmp_path / "away")
        press.wait_until(lambda: "may not be mounted" in problem(press))
        shutil.rmtree(nas[0], ignore_errors=True)
        away.rename(nas[0])
        press.wait_until(lambda: "its backup to" not in press.run("status").stdout)
    assert "error" not in press.command("backup", "verify", *nas)[-1]


@pytest.mark.full
def test_a_hung_destination_is_a_problem_and_holds_up_nothing(tmp_path, nas):
    press = scheduled(tmp_path, nas)
    # Opening it never returns, as on a mount whose server is gone.
    os.mkfifo(nas[0] / "lineside-backup.json")
    with press:
        press.wait_until(lambda: "has not responded" in problem(press), 120)
        assert press.fetch("/livez")
        assert press.stop() == 0


def fill(member, mebibytes):
    """Gives the member new contents to back up."""
    file = secret(member.data_dir / "teaching/images", "")
    file.write_bytes(os.urandom(mebibytes << 20))
    return file


@pytest.mark.full
def test_a_full_destination_is_a_problem_and_keeps_its_backups(tmp_path, nas, small_disk):
    nas[0] = small_disk / "press"
    with Member(tmp_path) as press:
        press.command("backup", *nas)
        before, file = tree(nas[0]), fill(press, 16)
        failed = press.run("backup", *nas, "--keep", "1")
        assert failed.returncode == 1 and "free space there" in failed.stderr, failed
        assert tree(nas[0]) == before
        press.wait_until(lambda: "its backup to" in problem(press))
        file.unlink()
        assert press.command("backup", *nas)["number"] == 2
        press.wait_until(lambda: "its backup to" not in press.run("status").stdout)


@pytest.mark.full
def test_an_explicit_keep_frees_a_full_destination(tmp_path, nas, small_disk):
    nas[0] = small_disk / "press"
    with Member(tmp_path) as press:
        whole = lambda: [row["number"] for row in press.command("backup", "verify", *nas)]
        for _ in range(3):
            fill(press, 2)
            # So that no two of them share a pack.
            press.command("backup", *nas, "--keep", "3", "--full")
        fill(press, 2)
        failed = press.run("backup", *nas)
        assert failed.returncode == 1 and "--keep N" in failed.stderr and whole() == [1, 2, 3], failed
        assert press.command("backup", *nas, "--keep", "3")["deleted"] == [1]
        assert whole() == [2, 3, 4]

        # Not a byte is free, and the new backup does not fit even beside only one other.
        subprocess.run(["dd", "if=/dev/zero", f"of={small_disk}/filler", "bs=4k"], capture_output=True, check=False)
        fill(press, 16)
        failed = press.run("backup", *nas, "--keep", "1")
        assert failed.returncode == 1 and "backup 2, 3 was deleted" in failed.stderr and whole() == [4], failed


@pytest.mark.full
@pytest.mark.parametrize("fault", ["damaged", "lacking"])
def test_a_full_destination_keeps_the_last_good_copy(tmp_path, nas, small_disk, fault):
    nas[0] = small_disk / "press"
    with Member(tmp_path) as press:
        pass
    for _ in range(2):
        fill(press, 2)
        press.command("backup", *nas)
    before = set((nas[0] / "packs").iterdir())
    fill(press, 2)
    if fault == "lacking":
        (press.data_dir / "ca/registry.json").write_text("damaged")
    assert press.run("backup", *nas, "--full").returncode == (3 if fault == "lacking" else 0)
    if fault == "damaged":
        pack = max(set((nas[0] / "packs").iterdir()) - before, key=os.path.getsize)
        os.truncate(pack, pack.stat().st_size - 1)
    fill(press, 16)
    failed = press.run("backup", *nas, "--keep", "1")
    assert failed.returncode == 1 and "backup 1 was deleted" in failed.stderr, failed
    assert [row["number"] for row in press.command("backup", "list", *nas)] == [2, 3]
    press.command("backup", "drill", *nas, "--backup", "2")


@pytest.mark.full
def test_a_killed_backup_leaves_the_earlier_ones_whole(tmp_path, nas):
    def kill_after(press, directory, count):
        """Kills a backup once it has so many new files in a directory of the destination."""
        names = lambda: {name for name in os.listdir(nas[0] / directory) if not name.endswith(".tmp")}
        before = names()
        command = [BINARY, "backup", *nas, "--keep", "1", "--data-dir", press.data_dir]
        with subprocess.Popen([str(word) for word in command], env=press.environment()) as backup:
            while len(names() - before) < count and backup.poll() is None:
                time.sleep(0.001)
            backup.kill()
        return backup.returncode

    with Member(tmp_path) as press:
        whole = lambda: [row["number"] for row in press.command("backup", "verify", *nas)]
        press.command("backup", *nas)
        # Eight packs.
        file = fill(press, 128)
        for packs in [1, 3]:
            assert kill_after(press, "packs", packs) == -signal.SIGKILL
            assert whole() == [1]
        # During the retention, or just after it.
        kill_after(press, "backups", 2)
        assert whole() in ([1, 2], [2])
        press.command("backup", *nas, "--keep", "1")
        assert sum(pack.stat().st_size for pack in (nas[0] / "packs").iterdir()) < 140 << 20
    new = spare(tmp_path)
    new.command("restore", *nas)
    assert filecmp.cmp(new.data_dir / "teaching/images", file, shallow=False)


@pytest.mark.full
def test_a_backup_under_load_has_the_image_of_every_record(tmp_path, nas):
    with machine(tmp_path, "press", RECORDING) as press, ThreadPoolExecutor() as pool:
        press.wait_for_models([MODEL])
        key = press.command("keys", "create", "--name", "anna", "--method", "records")["key"]
        inspect(press, 0)
        press.wait_until(lambda: records(press, key))
        backup = pool.submit(press.command, "backup", *nas)
        for number in range(1, 900):
            if not backup.done():
                inspect(press, number)
        assert backup.result()["notes"] == []
        destroy(press)
    new = spare(tmp_path)
    new.command("restore", *nas)
    with new:
        found = records(new, key)
    expected = {f"P{number}": IMAGES[number % len(IMAGES)].read_bytes() for number in range(len(found))}
    assert found and {part: image for part, (_, image) in found.items()} == expected


@pytest.mark.full
def test_a_member_without_the_ca_is_replaced_with_a_token(tmp_path, nas):
    with Member(tmp_path) as press:
        weld = machine(tmp_path, "weld", "")
        weld.join_token = press.command("token", "create")["token"]
        with weld:
            weld.wait_for_models(["add"])
            job = weld.post("/v2/models/add/generate", {"a": [1], "b": [2]}, {"Prefer": "respond-async"}).json()["id"]
            weld.command("backup", *nas)
            refused = spare(tmp_path).run("restore", *nas, "--join", press.command("token", "create")["token"])
            assert refused.returncode and "the original weld is running" in refused.stderr, refused
        # It only seems lost, and comes back below.
        new = spare(tmp_path)
        assert "--join TOKEN" in new.run("restore", *nas).stderr and not new.data_dir.exists()
        identity = new.command("restore", *nas, "--join", press.command("token", "create")["token"])["identity"]
        assert (identity["name"], identity["revocation"]) == ("weld", "revoked")
        new.arguments += ["--seed", press.address["members"]]
        with new:
            press.wait_until(lambda: request(press.http, "GET", f"/v1/predictions/{job}").json().get("status") == "succeeded")
            rows = lambda: [row for row in press.rpc("cluster.members").get("members", []) if row["name"] == "weld"]
            alive = lambda: [row["node"] for row in rows() if row["state"] == "alive"]
            press.wait_until(lambda: alive() == [identity["node"]])
            weld.arguments += ["--seed", press.address["members"]]
            with weld:
                weld.wait_until(lambda: b"revoked" in weld.post("/v2/models/add/generate", {"a": [1], "b": [2]}).body)
                assert alive() == [identity["node"]]


@pytest.mark.full
def test_a_restored_ca_host_learns_later_revocations_from_a_survivor(tmp_path, nas):
    weld = Member(tmp_path, "weld")
    with machine(tmp_path, "press", "") as press:
        weld.join_token = press.command("token", "create")["token"]
        with weld:
            keys = {name: press.command("keys", "create", "--name", name) for name in ["anna", "bert"]}
            knows = lambda member, name: member.fetch("/v2", headers={"X-Api-Key": keys[name]["key"]})
            weld.wait_until(lambda: knows(weld, "bert"))
            press.command("backup", *nas)
            press.command("keys", "revoke", "bert")
            weld.wait_until(lambda: not knows(weld, "bert"))
        destroy(press)

    new = spare(tmp_path)
    new.arguments += ["--seed", weld.address["members"]]
    assert new.command("restore", *nas)["identity"]["revocation"] == "revoked_on_contact"
    with new:
        assert "restored from a backup" in new.run("keys", "create", "--name", "early").stderr
        with weld:
            new.wait_until(lambda: new.run("keys", "create", "--name", "late").returncode == 0)
            new.wait_until(lambda: all(knows(member, "anna") and not knows(member, "bert") for member in [new, weld]))
            assert "replaced from its backup" in new.run("certs", "audit").stdout
