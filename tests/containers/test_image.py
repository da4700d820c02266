"""One member: a verdict, the health check, a kill, an upgrade, a backup and a restore."""

import os
import signal
from pathlib import Path

from harness import ROOT, fetch, request
from podman import IMAGE, IMAGE_FILE, SAMPLES, Container, blocks, output, released

START, INFER, CREATE_KEY = blocks("Run in containers")
BACKUP, RESTORE, REMOVE = blocks("Back up, restore and upgrade")
GATEWAY = "127.0.0.1:8080"
PART = (ROOT / "models/samples/surface-defects/dent-00.png").read_bytes()
member = Container("lineside")


def start(shell, commands=START):
    shell(commands)
    member.wait_until(member.is_healthy if commands == START else member.alive)
    member.wait_for_verdict()


def test_a_verdict_the_health_check_and_a_kill(shell):
    start(shell)
    assert "verdict: NOK\n" in shell(INFER)
    assert shell(CREATE_KEY).startswith("lsk_")
    assert "ls1." not in member.logs(lines=-1), "a join token"
    identity, process = member.alive(), member.inspect()["State"]["Pid"]
    assert Path(f"/proc/{process}").stat().st_uid == 65532

    os.kill(process, signal.SIGSTOP)
    assert not member.is_healthy()
    os.kill(process, signal.SIGKILL)
    member.wait_until(member.is_healthy)
    assert member.inspect()["RestartCount"] == 1
    member.wait_for_verdict()
    assert member.alive() == identity

    output("podman", "stop", "lineside")
    assert member.inspect()["State"]["ExitCode"] == 0


def test_the_health_check_asks_this_member_whatever_its_settings(shell, tmp_path):
    (settings := tmp_path / "moved.toml").write_text('member.seeds = ["127.0.0.1"]\ngateway.keys = "required"\n')
    start(shell)
    token = member.lineside("token", "create")["token"]
    flags = ["--name=moved", f"--join={token}", "--listen=127.0.0.1:7500", "--http=127.0.0.1:8081"]
    mount = f"--volume={settings}:/etc/lineside/lineside.toml"
    output("podman", "run", "--detach", "--name=moved", "--network=host", mount, IMAGE, "up", *flags)
    moved = Container("moved")
    moved.wait_until(moved.is_healthy)
    os.kill(moved.inspect()["State"]["Pid"], signal.SIGSTOP)
    assert not moved.is_healthy(), "the seed must not respond in its place"


def test_what_the_release_before_stored_outlasts_an_upgrade_and_a_restore(shell):
    def stored():
        member.wait_until(lambda: fetch(GATEWAY, "/v2/models/pushed/ready"))
        headers = {"X-Api-Key": key}
        # An error until the gateway knows the new key.
        (record,) = member.wait_until(lambda: request(GATEWAY, "GET", "/v1/records", headers=headers).json().get("records"))
        image = request(GATEWAY, "GET", f"/v1/records/{record['id']}/image", headers=headers).body
        return record["part"], record["verdict"], image

    start(shell, released(START))
    shell("""printf 'records.models = ["pushed"]' >records.toml && podman cp records.toml lineside:/tmp/""")
    member.lineside("config", "push", "/tmp/records.toml")
    member.lineside("models", "push", f"{SAMPLES}/models/surface-defects", "--name", "pushed")
    key = member.lineside("keys", "create", "--name", "anna", "--method", "records")["key"]
    member.wait_until(lambda: fetch(GATEWAY, "/v2/models/pushed/predict?part=4711", PART))
    identity = member.alive()
    assert stored() == ("4711", "nok", PART)

    shell(REMOVE)
    start(shell)
    assert (member.inspect()["ImageName"], member.alive()) == (IMAGE, identity)
    assert stored() == ("4711", "nok", PART)

    assert "backup 1 of" in shell(BACKUP)
    output("podman", "rm", "--force", "--time=0", "lineside")
    output("podman", "volume", "rm", "lineside")
    shell(RESTORE)
    start(shell)
    assert member.alive().keys() == identity.keys() and member.alive() != identity
    assert stored() == ("4711", "nok", PART)


def test_the_file_also_has_the_format_of_docker_save(shell):
    output("podman", "pull", f"docker-archive:{IMAGE_FILE}")
    assert "members" in output("podman", "image", "inspect", "--format={{.HealthCheck.Test}}", IMAGE)
