"""Damage, copies of a running machine, earlier backups, and who changed what."""

import json
import os
import sqlite3
import subprocess
from contextlib import closing

import pytest
from harness import ROOT, Member, request, run
from test_backup import IMAGES, MODEL, RECORDING, destroy, inspect, machine, problem, records, secret, spare

pytestmark = pytest.mark.full


def record(member, count):
    """Returns a key that reads the records."""
    member.wait_for_models([MODEL])
    key = member.command("keys", "create", "--name", "anna", "--role", "engineer")["key"]
    for number in range(count):
        inspect(member, number)
    member.wait_until(lambda: len(records(member, key)) == count)
    return key


def overwrite(file, at, data):
    with file.open("r+b") as opened:
        opened.seek(at)
        opened.write(data)


def test_a_damaged_image_costs_only_itself_and_the_next_backup_is_whole(tmp_path, nas):
    with machine(tmp_path, "press", RECORDING) as press:
        key = record(press, 3)
        press.command("backup", *nas)
        # The images come first.
        overwrite(max((nas[0] / "packs").iterdir(), key=os.path.getsize), 0, bytes(8))
        assert "it has lost records/images/" in press.run("backup", "verify", *nas).stderr
        press.wait_until(lambda: "the backup is damaged" in problem(press))
        press.command("backup", *nas)
        press.wait_until(lambda: "its backup to" not in press.run("status").stdout)
        press.command("backup", "drill", *nas)
        destroy(press)
    new, headers = spare(tmp_path), {"X-Api-Key": key}
    restored = new.run("restore", *nas, "--backup", "1", "--json")
    assert restored.returncode == 3 and len(json.loads(restored.stdout)["lost"]) == 1, restored
    with new:
        found = new.wait_until(lambda: new.fetch("/v1/records", headers=headers)).json()["records"]
        images = [request(new.http, "GET", f"/v1/records/{one['id']}/image", headers=headers) for one in found]
    assert [image.status for image in images] == [200, 200, 404] and images[0].body == IMAGES[2].read_bytes()


def test_a_damaged_database_and_ca_are_reported_and_keep_their_last_good_copies(tmp_path, nas):
    with machine(tmp_path, "press", RECORDING) as press:
        key = record(press, 3)
        press.command("backup", *nas, "--keep", "1")
    with closing(sqlite3.connect(press.data_dir / "records/records.db")) as database:
        # Otherwise its log has every page.
        database.execute("PRAGMA wal_checkpoint(TRUNCATE)")
    overwrite(press.data_dir / "records/records.db", 4096, bytes(1 << 15))
    overwrite(press.data_dir / "ca/registry.json", 0, b"x")
    made = press.run("backup", *nas)
    assert made.returncode == 3 and made.stderr.count("its last good copy is kept") == 2, made
    assert "deleted backup 1" in made.stdout
    new = spare(tmp_path)
    assert new.run("restore", *nas).returncode == 3
    with new:
        assert len(records(new, key)) == 3


@pytest.mark.parametrize("has_survivor", [False, True])
def test_a_copy_does_not_start_beside_its_original_unless_it_is_forced(tmp_path, nas, has_survivor):
    new = spare(tmp_path)
    with Member(tmp_path) as press:
        if has_survivor:
            weld = Member(tmp_path, "weld")
            weld.join_token = press.command("token", "create")["token"]
            with weld:
                press.wait_until(lambda: "weld" in press.run("members").stdout)
        press.command("backup", *nas)
        joined = new.run("restore", *nas, "--join", press.command("token", "create")["token"])
        assert "the original press is running" in joined.stderr and not new.data_dir.exists()
        assert "so the copy does not start" in new.run("restore", *nas).stderr
        started = run(*new.arguments)
        assert started.returncode == 78 and "the original press is running" in started.stderr, started
        assert press.command("keys", "create", "--name", "anna")
        Member(tmp_path, "forced").command("restore", *nas, "--force")


@pytest.mark.parametrize("rotates", [False, True])
def test_an_earlier_backup_keeps_the_revocations_of_later_ones(tmp_path, nas, rotates):
    with Member(tmp_path) as press:
        keys = [press.command("keys", "create", "--name", name)["key"] for name in ["anna", "bert"]]
        press.command("backup", *nas)
        if rotates:
            press.command("certs", "rotate-ca", "start")
    # Only its CA knows of this one.
    press.run("keys", "revoke", "bert")
    press.command("backup", *nas)
    new = spare(tmp_path)
    new.command("restore", *nas, "--backup", "1")
    with new:
        assert [request(new.http, "GET", "/v2", headers={"X-Api-Key": key}).status for key in keys] == [200, 401]


def test_a_share_without_chmod_and_directory_syncs_takes_backups(tmp_path, nas, monkeypatch):
    source = """
        #include <errno.h>
        #include <sys/stat.h>
        int fchmod(int file, mode_t mode) { errno = EPERM; return -1; }
        int fsync(int file) { struct stat it; fstat(file, &it); errno = EINVAL; return S_ISDIR(it.st_mode) ? -1 : 0; }
    """
    subprocess.run(["cc", "-shared", "-fPIC", "-xc", "-o", tmp_path / "share.so", "-"], input=source, text=True, check=True)
    with Member(tmp_path) as press:
        monkeypatch.setenv("LD_PRELOAD", str(tmp_path / "share.so"))
        assert [press.command("backup", *nas, "--keep", "1")["deleted"] for _ in range(2)] == [[], [1]]
        press.command("backup", "verify", *nas)


def test_each_change_leaves_a_line_with_its_author(tmp_path, monkeypatch):
    with machine(tmp_path, "press", RECORDING) as press:
        monkeypatch.setenv("SUDO_USER", "carl")
        key = record(press, 1)
        press.command("config", "push", secret(tmp_path / "push.toml", "gateway.burst = 987654"))
        for model in ["add", MODEL]:
            press.command("models", "push", ROOT / "models/repository" / model, "--name", "other", "--no-inherit")
        press.command("models", "rollback", "other")
        press.command("models", "unload", "add")
        id = press.command("records")["records"][0]["id"]
        press.command("records", "correct", id, "ok")
        call = {"jsonrpc": "2.0", "id": 1, "method": "records.correct", "params": {"id": id, "verdict": None}}
        assert "result" in press.post("/rpc", call, {"X-Api-Key": key}).json()
        press.command("keys", "revoke", "anna")
        lines = press.command("certs", "audit")
    for event, author in [
        ("settings_changed", "carl"),
        ("api_key_created", "carl"),
        ("api_key_revoked", "carl"),
        ("model_brought", "press"),
        ("model_changed", "press"),
        ("model_requested", "press"),
        ("verdict_corrected", "press"),
        ("verdict_corrected", "anna"),
    ]:
        assert any(line["event"] == event and author in line["from"] for line in lines), (event, lines)
    assert "987654" not in str(lines)
