"""A GigE Vision camera changes hands: when its member is frozen, and between a station's member and its standby."""

import contextlib
import signal

import pytest
from fake_camera import CONTROL, URL, FakeCamera
from line import Line, children, has_ended, join, serves, station
from parts import Part

SMALL = {"url": "genicam://127.0.0.1", "region": [0, 0, 256, 256], "timeout": "20s"}


@contextlib.contextmanager
def frozen(member):
    """Goes on once the process of the member's camera has ended."""
    [process] = [process for process, command in children(member).items() if "run-camera" in command]
    member.popen.send_signal(signal.SIGSTOP)
    try:
        member.wait_until(lambda: has_ended(process))
        yield
    finally:
        member.popen.send_signal(signal.SIGCONT)


def inspect(line, camera, part):
    camera.show(part)
    assert line.inspect("gige") == part.verdict


def test_a_frozen_member_releases_its_camera_and_takes_it_again_when_it_wakes(models, tmp_path):
    with FakeCamera() as camera, Line(tmp_path, [station("gige", SMALL)], models=models) as line:
        line.wait_for_models(["reader"])
        inspect(line, camera, Part(1))
        assert camera.ask("read", CONTROL)
        with frozen(line):
            assert not camera.ask("read", CONTROL)
        inspect(line, camera, Part(2, is_bad=True))


# In free run, frames fill the socket of the frozen member.
@pytest.mark.full
@pytest.mark.parametrize("keys", [{"url": URL}, {"trigger": "free-run", "rate": 20}], ids=["by name", "free run"])
def test_a_standby_only_checks_the_camera_and_gets_it_by_a_switch_or_from_a_frozen_member(models, tmp_path, keys):
    line = Line(tmp_path, [], models=models, detecting=True)
    with FakeCamera() as camera, line, join(line, "weld", models, "up") as weld:

        def wait_for(active, is_ready):
            def state():
                row = line.station("gige")
                return row.get("active"), row.get("member"), row.get("standby", {}).get("ready")

            line.wait_until(lambda: state() == (True, active, is_ready))

        line.wait_until(lambda: serves(line, "line", ["reader"]) and serves(line, "weld", ["reader"]))
        file = tmp_path / "pushed.toml"
        file.write_text(station("gige", SMALL | keys, standby="weld", camera_delay="500ms"))
        assert (done := line.run("config", "push", file)).returncode in [0, 3], done
        line.wait_until(lambda: line.station("gige").get("standby", {}).get("ready"))
        for number, name in enumerate(["line", "weld"], start=1):
            line.command("stations", "switch", "gige", "--to", name)
            wait_for(name, True)
            inspect(line, camera, Part(number, is_bad=name == "weld"))
        assert "another program" not in line.log_file.read_text() + weld.log_file.read_text()

        with frozen(weld):
            wait_for("line", False)
            inspect(line, camera, Part(3))
        wait_for("line", True)

        camera.kill()
        line.wait_until(lambda: "cable" in str(line.station("gige").get("standby")))
