"""Colour, presence, odd images and other views, on a drawn circuit board."""

import base64
import io
import json

import numpy as np
import pytest
from assemblies import HEIGHT, WIDTH, render
from harness import Member
from PIL import Image
from plant import PROGRAM, SMALL, png, teach

# A part whose resistor, at this place, has the fault.
PART, RESISTOR = 100, (246, 355)


def taught(home, *arguments):
    done = teach(home, "board", "--good", home / "good", *arguments, *SMALL, "--to", home / "models", "--json")
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)["report"]


@pytest.fixture(scope="module")
def home(tmp_path_factory):
    home = tmp_path_factory.mktemp("checks")
    files = {f"good/{number}": render("board", number) for number in range(12)}
    files |= {"good/odd": render("board", 50, "missing"), "bad/missing": render("board", 51, "missing")}
    files["bad/colour"] = render("board", PART, "colour")
    for name, image in files.items():
        (home / name).parent.mkdir(exist_ok=True)
        image.save(home / f"{name}.bmp")
    return home


@pytest.fixture(scope="module")
def report(home):
    return taught(home, "--bad", home / "bad")


@pytest.fixture(scope="module")
def member(home, report):
    with Member(home, models=home / "models", binary=PROGRAM) as member:
        member.wait_for_models(["board"])
        yield member


def predict(member, image, query=""):
    file = io.BytesIO()
    image.save(file, "BMP")
    return member.call(f"/v2/models/board/predict{query}", file.getvalue())


def test_parts_in_a_fixture_get_all_checks_without_their_odd_image(report):
    assert (report["checks"], len(report["good"]), report["changes"]) == (["surface", "colour", "presence"], 12, None)
    assert [image["name"].rpartition("/")[2] for image in report["odd"] + report["left_out"]] == ["odd.bmp"] * 2


@pytest.mark.parametrize(("fault", "check"), [("colour", "colour"), ("missing", "presence")])
def test_the_failed_check_is_named_and_the_heat_map_shows_where(member, fault, check):
    result = predict(member, render("board", PART, fault), "?heatmap")
    worst = result["anomaly"]["failed_checks"][0]
    assert (result["verdict"], worst) == ("NOK", {"label": check, "score": result["anomaly"]["score"]})
    heat = np.asarray(Image.open(io.BytesIO(base64.b64decode(result["heatmap"]["png"]))).resize((WIDTH, HEIGHT)))
    rows, columns = np.nonzero(heat > 0.9 * heat.max())
    assert (columns.mean(), rows.mean()) == pytest.approx(RESISTOR, abs=25)


@pytest.mark.parametrize(
    ("kind", "verdict"), [("moved", "NOK"), ("swapped", "NOK"), ("shift", "OK"), ("dim", "OK"), ("white balance", "OK")]
)
def test_a_fault_fails_and_a_disturbance_passes(member, kind, verdict):
    result = predict(member, render("board", PART, kind))
    assert (result["verdict"], "failed_checks" in result["anomaly"]) == (verdict, verdict == "NOK")


def test_scores_of_the_report_are_those_that_are_served(member, report):
    served = [predict(member, Image.open(image["name"]))["anomaly"]["score"] for image in report["bad"]]
    assert len(served) == 2 and served == pytest.approx([image["score"] for image in report["bad"]], abs=1e-4)


def test_another_view_fails_and_another_resolution_passes(member):
    image = render("board", PART)
    views = [image.rotate(180), image.crop((80, 60, 560, 420)), image.crop((0, 0, 480, 480))]
    assert [predict(member, view)["verdict"] for view in views] == ["NOK"] * 3
    assert [predict(member, image.resize(size))["verdict"] for size in [(320, 240), (704, 576)]] == ["OK"] * 2


def test_teaching_again_keeps_the_checks_and_says_what_changed(home, report, tmp_path):
    (tmp_path / "good").symlink_to(home / "good")
    (tmp_path / "models/board/1").mkdir(parents=True)
    for file in (home / "models/board/1").iterdir():
        (tmp_path / "models/board/1" / file.name).hardlink_to(file)
    second = taught(tmp_path, "--no-surface", "--no-colour")
    assert (second["checks"], second["changes"]["checks_removed"]) == (["presence"], ["surface", "colour"])
    third = taught(tmp_path, "--keep-odd")
    assert (third["checks"], len(third["good"]), third["changes"]["images_added"]) == (["presence"], 13, 1)
    assert "A wrong colour: add --colour" in (tmp_path / "models/board/3/report.txt").read_text()
    with Member(tmp_path, models=tmp_path / "models", binary=PROGRAM) as member:
        member.wait_for_models(["board"])
        assert member.call("/v2/models/board/predict", png(render("board", PART).rotate(180)))["verdict"] == "NOK"
