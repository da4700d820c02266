"""The image check, with the sample classifier and the parts that it was trained on."""

import io
import json
import shutil
import sys
import tomllib

import numpy as np
import pytest
from cameras import PASSWORD, USER
from harness import ROOT, Member, copy_models
from line import PROGRAM, Line, station
from PIL import Image, ImageFilter

sys.path.append(str(ROOT / "models"))
from recipes import parts

SAMPLES = ROOT / "models/samples"
CHANCE = np.random.default_rng(53)
SPOILED = {
    "too dark": lambda part: part * 0.5,
    "too bright": lambda part: part * 2.0,
    "no contrast": lambda part: np.full(part.shape, 128.0),
    "out of focus": lambda part: np.asarray(Image.fromarray(part).filter(ImageFilter.GaussianBlur(4))),
}
# `unsure` makes the target judge every prediction.
ROUTE = """
[[routes]]
model = "routed"
[[routes.targets]]
model = "unchecked"
when = ["missing", "failed", "unsure"]
unsure_below = 1.0
"""


def read(path):
    return np.asarray(Image.open(path))


GOOD = read(SAMPLES / "surface-defects/ok-00.png")


def shot(pixels):
    """A PNG file with a sensor's noise."""
    file = io.BytesIO()
    Image.fromarray(np.clip(np.rint(pixels + CHANCE.normal(0, 1, pixels.shape)), 0, 255).astype(np.uint8)).save(file, "PNG")
    return file.getvalue()


class View:
    """A scene of a web camera."""

    pixels = GOOD

    def file(self):
        return shot(self.pixels)


def add_model(repository, name, limits=""):
    shutil.copytree(ROOT / "models/repository/surface-defects", repository / name)
    file = repository / name / "model.toml"
    file.write_text(file.read_text().partition("[predict.image_check]")[0] + limits)
    return repository


@pytest.fixture(scope="module")
def limits(tmp_path_factory):
    folder = tmp_path_factory.mktemp("good")
    for number in range(50):
        Image.fromarray(parts.render(0, CHANCE)).save(folder / f"{number}.png")
    done = Member(folder, binary=PROGRAM).run("models", "limits", folder)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.fixture(scope="module")
def view():
    return View()


@pytest.fixture(scope="module")
def line(tmp_path_factory, web, limits, view):
    home = tmp_path_factory.mktemp("checked")
    names = ["surface-defects", "part-finder", "tray-inspection"]
    models = add_model(add_model(copy_models(home / "models", names), "checked", limits), "unchecked")
    camera = {"url": web.url("snapshot", "view"), "user": USER, "password_file": "camera.key"}
    web.scenes["view"] = view
    stations = [station(name, camera, model=name, record=True) for name in ["checked", "unchecked"]]
    settings = ["[records]\nok_image_share = 1.0\n", ROUTE, *stations]
    with Line(home, settings, models=models).secret("camera.key", PASSWORD) as line:
        line.wait_for_models([*names, "checked", "unchecked"])
        yield line


def predict(line, model, pixels):
    response = line.post(f"/v2/models/{model}/predict", shot(pixels))
    return response.json()


@pytest.mark.parametrize("model", ["checked", "surface-defects"])
def test_no_bad_sample_passes_in_a_spoiled_image(line, model):
    bad = [read(path) for path in sorted((SAMPLES / "surface-defects").glob("*.png")) if not path.name.startswith("ok")]
    for cause, spoil in SPOILED.items():
        results = [predict(line, model, spoil(part)) for part in bad]
        errors = [result for result in results if result.get("verdict") != "NOK"]
        assert all(error.get("code") == "IMAGE_CHECK_FAILED" and cause in error["error"] for error in errors), errors
        assert all(result["image_check"]["state"] == "failed" for result in results if result not in errors)
        assert errors or cause == "too dark", "the model alone rejects these, so the test shows nothing"


def test_limits_from_50_good_parts_accept_95_per_cent_of_500_others(line):
    results = [predict(line, "checked", parts.render(0, CHANCE)) for _ in range(500)]
    accepted = sum(result.get("image_check", {}).get("state") in ["passed", "near"] for result in results)
    print("accepted:", accepted)
    assert accepted >= 475


def test_a_station_warns_of_a_drift_and_then_gives_errors(line, view):
    line.wait_for_camera("checked")
    usual = line.trigger("checked")["prediction"]["image_check"]
    assert usual["state"] == "passed"
    view.pixels = GOOD * 0.3
    darkest = line.trigger("checked")
    limit = darkest["prediction"]["image_check"]["limit"] if darkest["result"] == "NOK" else None
    limit = limit or float(darkest["error"]["message"].split("min_brightness is ")[1].split(";")[0])

    view.pixels = GOOD * (1.05 * limit / usual["brightness"])
    assert {line.trigger("checked")["result"] for _ in range(10)} == {"OK"}
    line.wait_until(lambda: "image check (too dark)" in " ".join(line.run("status").stdout.split()))

    view.pixels = SPOILED["no contrast"](GOOD)
    error = line.trigger("checked")["error"]
    assert (error["code"], error["name"]) == (17, "image_check") and "no contrast" in error["message"]
    view.pixels = GOOD


def test_a_station_without_limits_is_named_and_its_records_give_some(line):
    line.wait_for_camera("unchecked")
    line.wait_until(lambda: "unchecked: its model has no image check" in line.run("stations").stdout)
    assert "\nchecked: its model has no" not in line.run("stations").stdout
    assert line.run("models", "limits", "--records", "unchecked").returncode == 1
    assert {line.trigger("unchecked")["result"] for _ in range(12)} == {"OK"}
    text = line.wait_until(
        lambda: "12 images" in (text := line.run("models", "limits", "--records", "unchecked").stdout) and text
    )
    found = tomllib.loads(text)["predict"]["image_check"]
    assert found["min_brightness"] == pytest.approx(0.85 * GOOD.mean(), abs=2)


def test_a_pipeline_checks_its_crops(line):
    tray = read(SAMPLES / "tray-inspection/good.png").copy()
    assert predict(line, "tray-inspection", tray)["verdict"] == "OK"
    tray[16:80, 16:80] = 150
    error = predict(line, "tray-inspection", tray)
    assert error["code"] == "IMAGE_CHECK_FAILED" and '(step "surface")' in error["error"]
    assert predict(line, "tray-inspection", read(SAMPLES / "tray-inspection/empty.png"))["verdict"] == "NOK"


def test_a_routes_target_passes_no_image_that_fails_the_check(line, limits, tmp_path):
    blank = SPOILED["no contrast"](GOOD)
    cracked = SPOILED["too dark"](read(SAMPLES / "surface-defects/crack-00.png"))
    assert predict(line, "unchecked", blank)["verdict"] == "OK"
    node = Member(tmp_path, "node", role="node", models=add_model(tmp_path / "models", "routed", limits), binary=PROGRAM)
    node.join_token = line.command("token", "create")["token"]
    with node:
        line.wait_until(lambda: predict(line, "routed", cracked).get("source") == "edge")
        assert predict(line, "routed", blank)["code"] == "IMAGE_CHECK_FAILED"
        node.kill()
    line.wait_until(lambda: "routed" not in json.dumps([row.get("member") for row in alive(line)]))
    assert predict(line, "routed", blank)["code"] == "IMAGE_CHECK_FAILED"
    result = predict(line, "routed", GOOD)
    assert (result["verdict"], result["source"]) == ("OK", "unchecked")


def alive(line):
    return [row for row in line.rpc("cluster.members")["members"] if row["state"] == "alive"]
