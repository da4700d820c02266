"""Teaching without a cluster: folders as people have them, and what the written model serves."""

import base64
import io
import json
import shutil

import numpy as np
import pytest
from harness import Member, run
from PIL import Image
from plant import HEIGHT, PROGRAM, SMALL, WIDTH, folder, part, png, teach

REGION = (120, 20, 300, 200)


def taught(home, name, *arguments):
    done = teach(home, name, *arguments, *SMALL, "--to", home / "models", "--json")
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)["report"]


@pytest.fixture(scope="module")
def home(tmp_path_factory):
    home = tmp_path_factory.mktemp("files")
    good = folder(home / "good", range(12))
    folder(good / "night shift", [12, 13])
    part(14).save(good / "IMG_14.JPG", quality=98)
    part(15).resize((2 * WIDTH, 2 * HEIGHT)).save(good / "large.bmp")
    upright = Image.Exif()
    upright[0x0112] = 6
    part(16).rotate(90, expand=True).save(good / "phone.jpeg", quality=98, exif=upright)
    part(3).save(good / "again.tif")
    for name in ["Thumbs.db", "._0.png", "notes.txt"]:
        (good / name).write_text("no image")
    (good / "cut.png").write_bytes(png(part(17))[:5000])
    folder(home / "bad", [20, 21, 22], "stain")
    return home


@pytest.fixture(scope="module")
def report(home):
    return taught(home, "plates", "--good", home / "good", "--bad", home / "bad", "--region", ",".join(map(str, REGION)))


@pytest.fixture(scope="module")
def member(home, report):
    (home / "models/trays.toml").write_text(
        '[[steps]]\nname = "each"\nmodel = "plates"\n'
        f"regions = {{ left = [0, 0, {WIDTH}, {HEIGHT}], right = [{WIDTH}, 0, {2 * WIDTH}, {HEIGHT}] }}\n"
    )
    with Member(home, models=home / "models", binary=PROGRAM) as member:
        member.wait_for_models(["plates", "trays"])
        yield member


def names(images):
    return sorted(image["name"].rpartition("/")[2] for image in images)


def test_what_does_not_teach_is_named(report):
    assert (len(report["good"]), len(report["bad"])) == (18, 3)
    assert names(report["left_out"]) == ["cut.png", "notes.txt"]
    assert [sorted(name.rpartition("/")[2] for name in pair) for pair in report["near_duplicates"]] == [["3.png", "again.tif"]]
    # The phone's image is upright, so only the large one differs.
    assert "Images of another size, which are stretched to that one: 1." in report["notes"]
    assert report["patch_pixels"] == [22.5, 22.5]


def test_scores_of_the_report_are_those_that_are_served(member, report):
    def served(image):
        with open(image["name"], "rb") as file:
            return member.call("/v2/models/plates/predict", file.read())

    for image in report["bad"]:
        result = served(image)
        assert (result["anomaly"]["score"], result["verdict"]) == (pytest.approx(image["score"], abs=1e-4), "NOK")
    # With its own patches, an image is nearer than its left-out score says.
    assert all(served(image)["anomaly"]["score"] <= image["score"] + 1e-4 for image in report["good"])


def test_only_the_region_counts_and_the_heat_map_covers_the_image(member):
    inside = member.call("/v2/models/plates/predict?heatmap", png(part(30, "stain", (240, 60))))
    heat = Image.open(io.BytesIO(base64.b64decode(inside["heatmap"]["png"]))).resize((WIDTH, HEIGHT))
    rows, columns = np.nonzero(np.asarray(heat) > 0.9 * np.asarray(heat).max())
    assert inside["verdict"] == "NOK"
    assert (columns.mean(), rows.mean()) == pytest.approx((240, 60), abs=15)
    outside, clean = (member.call("/v2/models/plates/predict", png(image)) for image in [part(30, "stain", (50, 60)), part(30)])
    assert outside["anomaly"] == clean["anomaly"]


def test_blank_image_never_passes(member):
    response = member.post("/v2/models/plates/predict", png(Image.new("L", (WIDTH, HEIGHT))))
    assert response.status == 400 or (response.json()["verdict"], response.json()["image_check"]["state"]) == ("NOK", "failed")


def test_a_pipeline_judges_each_part(member):
    tray = Image.fromarray(np.hstack([part(0), part(31, "stain")]))
    result = member.call("/v2/models/trays/predict", png(tray))
    assert {box["label"]: box["results"]["each"]["verdict"] for box in result["boxes"]} == {"left": "OK", "right": "NOK"}
    [failed] = [box["results"]["each"]["anomaly"]["failed_checks"] for box in result["boxes"] if box["label"] == "right"]
    assert "colour" in [check["label"] for check in failed]


def test_other_proportions_get_no_verdict_where_no_position_tells_the_view(member, report):
    assert report["checks"] == ["surface", "colour"]
    response = member.post("/v2/models/plates/predict", png(part(0).crop((0, 0, HEIGHT, HEIGHT))))
    assert response.status == 400 and b"does not show the view that was taught" in response.body
    assert member.call("/v2/models/plates/predict", png(part(0).resize((2 * WIDTH, 2 * HEIGHT))))["verdict"] == "OK"


def test_models_shows_the_report(home, member):
    assert (home / "models/plates/1/report.txt").read_text() in member.run("models", "plates").stdout


def test_equal_images_give_an_equal_model_under_any_names(tmp_path):
    first, second = folder(tmp_path / "first", range(10)), tmp_path / "second"
    second.mkdir()
    for number in range(10):
        shutil.copy(first / f"{number}.png", second / f"{9 - number}.PNG")
    for good in [first, second]:
        taught(tmp_path, "plates", "--good", good, "--no-image-check")
    for name in ["model.onnx", "model.toml"]:
        assert (tmp_path / "models/plates/1" / name).read_bytes() == (tmp_path / "models/plates/2" / name).read_bytes()
    assert "image_check" not in (tmp_path / "models/plates/1/model.toml").read_text()
    assert "nothing is known about missed defects" in (tmp_path / "models/plates/1/report.txt").read_text()


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (["--good", "bad"], "there are 3 good images, and teaching needs at least 10"),
        (["--good", "good", "--bad", "good/night shift"], "both good and bad"),
        (["--good", "nowhere"], "cannot read the folder"),
        (["--good", "good", "--region", "0,0,321,100"], "320 x 240"),
        (["--good", "good", "--backbone", "good/0.png"], "SHA-256"),
    ],
)
def test_mistake_is_named_and_nothing_stays(home, tmp_path, monkeypatch, arguments, words):
    monkeypatch.chdir(home)
    done = teach(tmp_path, "wrong", *arguments, "--to", tmp_path / "models")
    assert done.returncode != 0 and words in done.stderr, done.stderr
    assert [path for path in tmp_path.rglob("*") if path.is_file()] == []


def test_without_a_cluster_it_names_the_flag(home, tmp_path):
    done = run("models", "teach", "plates", "--good", home / "good", "--data-dir", tmp_path, binary=PROGRAM)
    assert done.returncode != 0 and "--to DIR" in done.stderr, done.stderr
