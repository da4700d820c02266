"""The Compose file, by Docker's Compose on Podman's socket."""

import ctypes
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from harness import ROOT, Process, fetch, request
from podman import IMAGE_FILE, Container, attempt, blocks, output

(START,) = blocks("Three members with Compose")
SOCKET = Path("/run/podman/podman.sock")
PORTS = {"press": 8080, "weld": 8081, "paint": 8082}
PART = (ROOT / "models/samples/surface-defects/scratch-00.png").read_bytes()


class Service(Process):
    def command_line(self):
        return ["podman", "system", "service", "--time=0"]

    def is_ready(self):
        return SOCKET.exists()


@pytest.fixture
def systemd(shell, tmp_path):
    """What it does for Podman: the socket, and the timers of the health checks."""

    def check_health():
        while not has_ended.wait(2):
            for name in attempt("podman", "ps", "--quiet").stdout.split():
                Container(name).is_healthy()

    has_ended, timers = threading.Event(), threading.Thread(target=check_health)
    SOCKET.parent.mkdir(exist_ok=True)
    with Service(tmp_path / "podman.log"):
        timers.start()
        yield
        has_ended.set()
        timers.join()


def has_verdict(name):
    response = fetch(f"127.0.0.1:{PORTS[name]}", "/v2/models/surface-defects/predict", PART)
    return response and b'"NOK"' in response.body


def test_three_members_join_fail_over_and_start_again_without_tokens(shell, systemd):
    output("podman", "load", "--input", IMAGE_FILE)
    # `docker compose` runs this program.
    shell(f'export DOCKER_HOST=unix://{SOCKET}; docker() {{ "docker-$@"; }}')
    shell(START)
    press, weld, paint = (Container(f"lineside-{name}-1") for name in PORTS)
    press.wait_until(lambda: press.alive().keys() == PORTS.keys() and all(map(has_verdict, PORTS)))
    identities = press.alive()
    assert not any("ls1." in member.logs(lines=-1) for member in [press, weld, paint]), "a join token"
    with open(f"/proc/{weld.inspect()['State']['Pid']}/ns/net") as network, ThreadPoolExecutor(1) as thread:
        assert thread.submit(ctypes.CDLL(None).setns, network.fileno(), 0).result() == 0
        assert thread.submit(request, "172.28.43.11:8080", "GET", "/v1/models").result().status == 401, "only the host is exempt"

    shell("docker compose kill press")
    weld.wait_until(lambda: weld.alive().keys() == {"weld", "paint"})
    assert weld.is_healthy(), "another member's failure is not its own"
    weld.wait_until(lambda: has_verdict("weld") and has_verdict("paint"))

    shell("docker compose down && docker compose up --wait")
    paint.wait_until(lambda: paint.alive() == identities and all(map(has_verdict, PORTS)))

    shell("docker compose down --volumes")
    assert output("podman", "volume", "ls", "--quiet") == ""
