"""Stations that 0.7.0 stored without `camera_delay` are found before the upgrade, and pass no part after it."""

import json
import re
import subprocess
from functools import partial

import pytest
from harness import ROOT, Member, copy_models, run
from harness.engineer import Engineer
from PIL import Image
from plant import PROGRAM, Camera

MODEL = "surface-defects"
CHECK = ROOT / "deploy/package/check-upgrade.sh"


@pytest.fixture
def url():
    with Camera() as camera:
        camera.image = Image.open(ROOT / "models/samples" / MODEL / "ok-00.png").convert("RGB")
        yield f"http://127.0.0.1:{camera.server_port}/"
        camera.shutdown()


def test_the_installer_names_the_stations_that_an_upgrade_would_stop(tmp_path, url):
    def keys(name, **more):
        return {"name": name, "member": "press", "model": MODEL, "deadline": "30s", "camera": url, **more}

    def table(name, **more):
        return "[[stations]]\n" + "".join(f"{key} = {json.dumps(value)}\n" for key, value in keys(name, **more).items())

    def push(text):
        (tmp_path / "pushed.toml").write_text(text)
        return press.run("config", "push", tmp_path / "pushed.toml")

    def named_by_installer():
        shown = press.run("config", "show", "--origin", "--config", own).stdout
        error = subprocess.run(
            ["sh", "-euc", f". {CHECK}; check_delays"], input=shown, capture_output=True, text=True, check=True
        )
        return set(re.findall(r'"(\S+)" at /', error.stdout))

    def result(name):
        """A probe: the result of a part, once the camera and the model are ready."""
        response = press.fetch(f"/v1/stations/{name}/trigger", {})
        found = response.json() if response else {}
        return found.get("error") if (found.get("error") or {}).get("name") == "old_image" else found.get("result") == "OK"

    released = subprocess.check_output([ROOT / "tests/released/binary", "54defd9"], text=True).strip()
    own = tmp_path / "own.toml"
    own.write_text(table("own") + '# camera_delay = "0s"\n' + table("own-zero", camera_delay="0s"), encoding="utf-16")
    models = copy_models(tmp_path / "models", [MODEL])
    press = Member(tmp_path, binary=released, models=models, settings={"LINESIDE_CONFIG": str(own)})
    with press:
        tables = table("pushed") + table("fixed") + table("still", camera_allow_frozen=True) + table("late", camera_delay="5ms")
        assert push(tables).returncode == 0
        engineer = Engineer(press)
        engineer.apply(keys("commissioned"))
        engineer.apply(keys("entered"))
        stopped = {"own", "pushed", "commissioned"}
        assert named_by_installer() == stopped | {"fixed", "entered"}

        # The upgrade step. To 0.7.0, a stated 0 is no change.
        assert push(table("fixed", camera_delay="0s")).returncode == 0
        engineer.apply(keys("entered", camera_delay="0s"))
        assert named_by_installer() == stopped
        checked = run("config", "check", own, binary=PROGRAM)
        assert checked.returncode == 78 and "station own:" in checked.stderr, checked

    press.binary = PROGRAM
    with press:
        for name in ["own-zero", "fixed", "entered", "still", "late"]:
            assert press.wait_until(partial(result, name)) is True, name
        for name in stopped:
            error = press.wait_until(partial(result, name))
            assert error is not True and error["code"] == 4 and "lineside config push" in error["message"], name
        press.wait_until(lambda: (status := press.run("status")).returncode and "camera_delay" in status.stdout)

        # They keep no other change from being pushed, but cannot be stored again.
        press.command("config", "set", "gateway.burst=77")
        rejected = push(table("new"))
        assert rejected.returncode == 78 and 'camera_delay = "' in rejected.stderr, rejected
        assert 'camera_delay = "' in Engineer(press, engineer.key).error("stations.apply", settings=keys("new"))

        assert push(table("pushed", camera_delay="5ms")).returncode == 0
        press.wait_until(lambda: result("pushed") is True)
