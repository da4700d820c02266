"""A pipeline gives what its steps give by hand, with Pillow and Python's ONNX Runtime."""

import io
import json
import math
from functools import cache

import numpy as np
import onnxruntime
import pytest
from harness import ROOT, Member, copy_models
from PIL import ExifTags, Image, ImageOps

SAMPLES = ROOT / "models/samples"
DEFECTS = ["ok", "scratch", "dent", "stain", "crack"]
COLOURS = ["red", "green", "blue"]
REGIONS = {"corner": [0, 0, 37, 90], "middle": [51, 13, 180, 77], "pixel": [199, 119, 200, 120], "all": [0, 0, 200, 120]}
TILE, TILE_STEP = 256, 256 - 102

FIND = '[[steps]]\nname = "parts"\nmodel = "part-finder"\n'
JUDGE = '[[steps]]\nname = "surface"\nmodel = "surface-defects"\ncrop = "parts"\n'
PIPELINES = {
    "with-margin": FIND + JUDGE + "margin = 0.3\n",
    "tiled": FIND + f"tiles = {{ size = {TILE}, overlap = 0.4, whole_image = false }}\n" + JUDGE,
    "fixed": '[[steps]]\nname = "colour"\nmodel = "color"\n[steps.regions]\n'
    + "".join(f"{n} = {b}\n" for n, b in REGIONS.items()),
}


@pytest.fixture(scope="module")
def member(tmp_path_factory):
    home = tmp_path_factory.mktemp("pipelines")
    models = copy_models(home / "models", ["part-finder", "surface-defects", "color", "tray-inspection"])
    for name, text in PIPELINES.items():
        (models / f"{name}.toml").write_text(text)
    with Member(home, models=models) as member:
        member.wait_for_models(["tray-inspection", *PIPELINES])
        yield member


def predict(member, model, image, form="PNG", **options):
    file = io.BytesIO()
    image.save(file, form, **options)
    response = member.post(f"/v2/models/{model}/predict", file.getvalue(), {"Content-Type": "application/octet-stream"})
    assert response.status == 200, response.body
    return response.json()


def tray(count):
    """So many sample parts of all classes, ten in a row. Those with a chamfer are left out: they lack a corner."""
    parts = np.fromfile(SAMPLES / "surface-defects/images.u8", np.uint8).reshape(-1, 64, 64)
    square = [part for part in parts if min(part[:4].min(), part[-4:].min(), part[:, :4].min(), part[:, -4:].min()) > 80]
    image = Image.new("L", (83 * min(count, 10) + 41, 81 * math.ceil(count / 10) + 30), 15)
    for at in range(count):
        image.paste(Image.fromarray(square[at * 11 % len(square)]), (20 + 83 * (at % 10), 17 + 81 * (at // 10)))
    return image


@cache
def session(model):
    return onnxruntime.InferenceSession(ROOT / "models/repository" / model / "1/model.onnx")


def run(model, image):
    pixels = np.atleast_3d(np.asarray(image, np.float32) / 255)
    return session(model).run(None, {"image": pixels.transpose(2, 0, 1)[None]})


def area(box):
    return max(box[2] - box[0], 0) * max(box[3] - box[1], 0)


def common(one, other):
    return area([*np.maximum(one[:2], other[:2]), *np.minimum(one[2:], other[2:])])


def find(image):
    """The boxes of part-finder with their scores, best first: letterbox, threshold, NMS."""
    size = np.array([round(side * 256 / max(image.size)) for side in image.size])
    offset = (256 - size) // 2
    square = Image.new("L", (256, 256))
    square.paste(image.convert("L").resize(size.tolist(), Image.BILINEAR), offset.tolist())
    kept = []
    for box, score in zip(*run("part-finder", square), strict=True):
        if score >= 0.7 and all(common(box, other) / (area(box) + area(other) - common(box, other)) <= 0.45 for other, _ in kept):
            kept.append((box, score))
    return [
        (((box.reshape(2, 2) - offset) * image.size / size).clip(0, image.size).round(2).ravel(), score) for box, score in kept
    ]


def find_in_tiles(image):
    """SAHI's slices, and its greedy merging by intersection over the smaller box."""
    starts = [[*range(0, side - TILE, TILE_STEP), side - TILE] for side in image.size]
    corners = [(x, y) for y in starts[1] for x in starts[0]]
    found = [(box + [x, y, x, y], score) for x, y in corners for box, score in find(image.crop((x, y, x + TILE, y + TILE)))]
    rest, merged = sorted(found, key=lambda one: -one[1]), []
    while rest:
        best, score = rest[0]
        matches = [common(best, box) >= 0.5 * min(area(best), area(box)) for box, _ in rest]
        group = np.array([box for (box, _), match in zip(rest, matches, strict=True) if match])
        merged.append((np.concatenate([group[:, :2].min(0), group[:, 2:].max(0)]), score))
        rest = [one for one, match in zip(rest, matches, strict=True) if not match]
    return merged


def judge(image, box, margin):
    grown = box + margin * np.array([-1, -1, 1, 1]) * np.tile(box[2:] - box[:2], 2)
    corners = np.array([np.floor(grown[:2]), np.ceil(grown[2:])]).clip(0, image.size)
    crop = image.crop(corners.ravel().tolist()).convert("L").resize((64, 64), Image.BILINEAR)
    return dict(zip(DEFECTS, run("surface-defects", crop)[0][0], strict=True))


def scores(prediction):
    return {label["label"]: label["score"] for label in prediction["labels"]}


def assert_equal_by_hand(response, image, boxes, margin=0.0):
    assert len(response["boxes"]) == len(boxes) and "truncated" not in response
    labels = []
    for got, (box, score) in zip(response["boxes"], boxes, strict=True):
        assert (got["step"], got["label"], got["score"]) == ("parts", "part", pytest.approx(score))
        assert got["box"] == pytest.approx(box, abs=0.011)
        expected = judge(image, box, margin)
        assert scores(got["results"]["surface"]) == pytest.approx(expected, abs=1e-4), box
        labels.append(max(expected, key=expected.__getitem__))
        assert got["results"]["surface"]["verdict"] == ("OK" if labels[-1] == "ok" else "NOK")
    return labels


@pytest.mark.parametrize("count", [0, 1, 5, 100])
def test_detect_crop_classify(member, count):
    image = tray(count)
    response = predict(member, "tray-inspection", image)
    assert len(assert_equal_by_hand(response, image, find(image))) == count
    assert response["verdict"] == "NOK", "a tray needs six parts"


@pytest.mark.parametrize(
    "sample", json.loads((SAMPLES / "tray-inspection/labels.json").read_text())["images"], ids=lambda s: s["file"]
)
def test_the_samples_get_their_verdicts(member, sample):
    image = Image.open(SAMPLES / "tray-inspection" / sample["file"])
    response = predict(member, "tray-inspection", image)
    assert assert_equal_by_hand(response, image, find(image)) == [part["label"] for part in sample["parts"]]
    assert response["verdict"] == sample["verdict"]


def test_a_margin_ends_at_the_edge_of_the_image(member):
    image = tray(5)
    assert_equal_by_hand(predict(member, "with-margin", image), image, find(image), margin=0.3)


@pytest.mark.parametrize("form", ["BMP", "TIFF"])
def test_a_gray_model_gets_crops_of_a_colour_image(member, form):
    image = ImageOps.colorize(tray(5), "black", (255, 230, 170))
    assert len(assert_equal_by_hand(predict(member, "tray-inspection", image, form), image, find(image))) == 5


def test_boxes_and_crops_are_those_of_the_upright_image(member):
    image, exif = tray(5), Image.Exif()
    exif[ExifTags.Base.Orientation] = 6
    response = predict(member, "tray-inspection", image.transpose(Image.ROTATE_90), exif=exif)
    assert_equal_by_hand(response, image, find(image))


@pytest.mark.parametrize("form", ["PNG", "BMP"])
def test_fixed_regions(member, random, form):
    image = Image.fromarray(random.integers(0, 256, (4, 5, 3), np.uint8)).resize((200, 120), Image.BICUBIC)
    boxes = predict(member, "fixed", image, form)["boxes"]
    assert {box["label"]: box["box"] for box in boxes} == REGIONS
    for box in boxes:
        powers = np.exp(run("color", image.crop(box["box"]).resize((32, 32), Image.BILINEAR))[0][0])
        assert scores(box["results"]["colour"]) == pytest.approx(dict(zip(COLOURS, powers / powers.sum(), strict=True)), abs=1e-4)


def test_tiles(member):
    image = tray(100)
    assert len(assert_equal_by_hand(predict(member, "tiled", image), image, find_in_tiles(image))) == 100
