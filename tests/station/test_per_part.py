"""A camera with a trigger wire, which writes one image for each part."""

import contextlib
import os
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from line import Line, station, verdict
from parts import Part, Scene

DEADLINE_S = 8
NAMES = ["paired", "early", "hung", "unset"]


class Wired:
    """Its program copies a named pipe to its output."""

    def __init__(self, path):
        os.mkfifo(path)
        self.command, self.pipe, self.scene = ["cat", str(path)], os.open(path, os.O_RDWR), Scene()

    def fire(self, part):
        self.scene.part = part
        os.write(self.pipe, self.scene.file("PNG"))


@pytest.fixture(scope="module")
def plant(tmp_path_factory, models):
    home = tmp_path_factory.mktemp("wired")
    cameras = {name: Wired(home / name) for name in NAMES}
    keys = {name: {"mode": "per-part", "timeout": "100ms"} for name in NAMES} | {"unset": {"timeout": "1h"}}
    deadlines = dict.fromkeys(NAMES, "20s") | {"early": f"{DEADLINE_S}s", "hung": "100ms"}
    stations = [station(name, {"command": cameras[name].command, **keys[name]}, deadline=deadlines[name]) for name in NAMES]
    with Line(home, stations, models=models) as line:
        line.wait_for_models(["reader"])
        yield line, cameras
    for camera in cameras.values():
        with contextlib.suppress(OSError):
            os.close(camera.pipe)


def inspect(plant, name, part):
    """The image follows its trigger, unless that has failed at once."""
    line, cameras = plant
    with ThreadPoolExecutor() as pool:
        result = pool.submit(line.trigger, name, part.number)
        line.wait_until(lambda: result.done() or line.station(name)["state"] == "acquiring")
        cameras[name].fire(part)
        return result.result()


def test_each_part_gets_its_own_image_and_a_pause_is_no_failure(plant):
    line, _ = plant
    line.wait_for_camera("paired")
    for part in [Part(1), Part(2, is_bad=True), Part(3)]:
        result = inspect(plant, "paired", part)
        assert (result["part"], verdict(result)) == (str(part.number), part.verdict)
    # The list of problems follows a model's load a moment after the first verdicts can.
    line.wait_until(lambda: not any("no node serves" in problem for problem in line.station("paired")["problems"]))
    status = line.station("paired")
    assert (status["camera"]["restarts"], status["problems"], status["warnings"]) == (0, [], [])


def test_an_image_before_its_trigger_makes_errors_until_a_pause(plant):
    line, cameras = plant
    line.wait_for_camera("early")
    assert verdict(inspect(plant, "early", Part(1))) == Part(1).verdict
    cameras["early"].fire(Part(2))
    line.wait_until(lambda: line.station("early")["camera"]["frames"] == 2)
    assert inspect(plant, "early", Part(3, is_bad=True))["error"]["name"] == "unpaired_image"
    assert "without a trigger" in str(line.station("early")["problems"])
    line.wait_until(lambda: line.station("early")["camera"]["frames"] == 3)
    # The pause is the input of this test.
    time.sleep(DEADLINE_S + 0.1)
    assert verdict(inspect(plant, "early", Part(4, is_bad=True))) == Part(4, is_bad=True).verdict


def test_a_program_that_leaves_several_triggers_without_an_image_is_restarted(plant):
    line, _ = plant
    line.wait_for_camera("hung")
    assert line.trigger("hung")["error"]["name"] == "no_image"
    line.wait_until(lambda: line.trigger("hung")["result"] == "error" and line.station("hung")["camera"]["restarts"])
    line.wait_for_camera("hung")


def test_such_a_camera_without_the_setting_passes_no_part_once_that_shows(plant):
    line, cameras = plant
    cameras["unset"].fire(Part(0))
    line.wait_for_camera("unset")
    for number in range(1, 6):
        time.sleep(0.2)
        result = inspect(plant, "unset", Part(number))
        assert verdict(result) == Part(number).verdict if number < 5 else result["error"]["name"] == "unpaired_image"
    assert "unset: its camera sends one image for each trigger" in line.run("stations").stdout
    line.wait_until(lambda: "per-part" in line.run("status").stdout)
