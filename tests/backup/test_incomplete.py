"""Backups that lack a database or have only an earlier copy of it, and backups around a downgrade."""

import json
import subprocess
import time
from pathlib import Path
from typing import Any

import pytest
from harness import BINARY, Member
from test_backup import IMAGES, MODEL, RECORDING, inspect, machine, records, release, spare
from test_proofs import record

pytestmark = pytest.mark.full

Nas = list[Any]
DATABASES = ["jobs/jobs.db", "records/records.db"]


def back_up_from_full_disk(member: Member, nas: Nas, binary: str | Path, free_kib: int) -> subprocess.CompletedProcess[str]:
    """Backs up a copy of a stopped member's data directory, on a file system that has only so much free."""
    (mount := member.data_dir.with_name("mount")).mkdir(exist_ok=True)
    script = f"""
        mount -t tmpfs -o size=32m tmpfs "$0"; cp -a "$1" "$0/data"; shift
        cat /dev/zero > "$0/filler" 2> /dev/null || truncate -s -{free_kib}K "$0/filler"
        exec "$@" --data-dir "$0/data"
    """
    namespace: list[str | Path] = ["unshare", "--map-root-user", "--mount", "sh", "-ec", script, mount, member.data_dir]
    command: list[str | Path] = [*namespace, binary, "backup", *nas, "--keep", "1"]
    return subprocess.run(command, capture_output=True, text=True, check=False, start_new_session=True, timeout=60)


def utc(moment: int) -> str:
    return time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(moment))


@pytest.mark.parametrize("commit", [None, "f80b31d"])
@pytest.mark.parametrize("has_earlier", [True, False])
def test_a_backup_without_its_snapshots_never_passes(tmp_path: Path, nas: Nas, has_earlier: bool, commit: str | None) -> None:
    with machine(tmp_path, "press", RECORDING) as press:
        key = record(press, 2)
        first = press.command("backup", *nas)["time"] if has_earlier else 0
        copied = int(time.time())
        for number in range(2, 5):
            inspect(press, number)
        press.wait_until(lambda: len(records(press, key)) == 5)
    press.wait_until(lambda: time.time() > copied + 1)
    for _ in range(2):
        # 0.6.0 needs room for its list of files.
        made = back_up_from_full_disk(press, nas, release(commit) if commit else BINARY, 1024 if commit else 0)
        assert made.returncode == 3, made

    new = spare(tmp_path)
    newest = new.command("backup", "list", *nas)[-1]
    gaps = newest["gaps"]
    assert [(gap["path"], gap["has_copy"]) for gap in gaps] == [(path, has_earlier) for path in DATABASES]
    assert all(first <= gap["copy_time"] <= copied < newest["time"] if has_earlier else not gap["copy_time"] for gap in gaps)
    expected = f"is kept, from {utc(gaps[1]['copy_time'])}" if has_earlier else "has no good copy"
    assert json.loads(new.run("backup", "drill", *nas, "--json").stdout)["gaps"] == gaps
    for command in [["backup", "verify"], ["backup", "drill"], ["restore"]]:
        done = new.run(*command, *nas)
        assert done.returncode == 3 and expected in done.stdout + done.stderr and "passed" not in done.stdout, done
    assert (f"records after {utc(gaps[1]['copy_time'])}" if has_earlier else "No records are restored") in done.stdout

    with new:
        new.wait_for_models([MODEL])
        inspect(new, 9)
        new.wait_until(lambda: set(records(new, key)) == ({"P0", "P1", "P9"} if has_earlier else {"P9"}))
        assert new.command("records", "--part", "P9")["records"]
    aside = sorted((new.data_dir / "restored/incomplete/records/images/0").iterdir())
    numbers = range(2 if has_earlier else 0, 5)
    assert [image.read_bytes() for image in aside] == [IMAGES[number % len(IMAGES)].read_bytes() for number in numbers]


@pytest.mark.parametrize("restores_itself", [True, False])
def test_a_backup_from_before_an_upgrade_serves_a_downgrade(tmp_path: Path, nas: Nas, restores_itself: bool) -> None:
    old = release("2bf49e9")
    with machine(tmp_path, "press", RECORDING, binary=old) as press:
        key = record(press, 2)
        press.binary = old if restores_itself else BINARY
        press.command("backup", *nas)
    new = spare(tmp_path)
    assert [row["gaps"] for row in new.command("backup", "verify", *nas)] == [[]]
    new.binary = press.binary
    new.command("restore", *nas)
    new.binary = old
    with new:
        assert len(records(new, key)) == 2
        assert new.command("keys", "create", "--name", "bert")["key"]
