"""The image for stations inspects parts for a PLC on port 502."""

from pathlib import Path

import pytest
from cameras import Relay, Stream
from fake_camera import URL, FakeCamera
from harness import fetch
from line import Plc, modbus_server, station
from parts import Part, write_model
from podman import Container, blocks, output

(START,) = blocks("An image for stations")
PARTS = 20
member = Container("lineside")


@pytest.fixture
def low_ports():
    """The setting belongs to the tests' network namespace."""
    setting = Path("/proc/sys/net/ipv4/ip_unprivileged_port_start")
    setting.write_text("502")
    yield
    setting.write_text("1024")


def inspect_parts(shell, commands, camera, show):
    def is_up():
        response = fetch("127.0.0.1:8080", "/v1/stations")
        return response and any(row.get("camera", {}).get("up") for row in response.json()["stations"])

    def inspect(part):
        show(part)
        plc.trigger(part.number)
        result = plc.take_result()
        # A busy machine can stall a stream, which is an error and worth another trigger.
        assert result.part == part.number and (result.error or result.verdict == part.verdict), (part, result)
        return not result.error

    write_model(shell.home / "models")
    (shell.home / "press.toml").write_text(station("belt", camera, modbus_server(502), member="press"))
    shell(commands)
    member.wait_until(is_up)
    with Plc(502) as plc:
        for part in (Part(number, number % 3 == 0) for number in range(1, PARTS + 1)):
            member.wait_until(lambda part=part: inspect(part))
    assert member.is_healthy()


def test_parts_from_an_rtsp_camera(shell, tmp_path):
    with Relay(tmp_path) as relay, Stream(relay) as stream:
        inspect_parts(shell, START, {"url": relay.url("open"), "delay": "400ms"}, stream.show)


def test_parts_from_a_gige_camera_without_any_capability(shell, low_ports):
    assert "--cap-add NET_BIND_SERVICE" in START
    with FakeCamera() as camera:
        commands = START.replace("--cap-add NET_BIND_SERVICE", "--cap-drop ALL --read-only")
        inspect_parts(shell, commands, {"url": URL, "region": [0, 0, 256, 256]}, camera.show)
        assert "Aravis-Fake-GV01" in output("podman", "exec", "lineside", "arv-tool-0.8")
