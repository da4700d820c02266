"""A JPEG file gives Pillow's pixels or is rejected by its cause, and one that lost data passes no part."""

import io
import itertools
import random
import struct

import numpy as np
import onnx
import onnx.parser
import pytest
from cameras import PASSWORD, USER
from harness import ROOT, copy_models, random_seed
from jpeg_files import SCRIPTS, cjpeg, damaged, padded, saved
from line import Line, station
from PIL import Image, ImageOps

SAMPLE = "surface-defects"
PARTS = sorted((ROOT / "models/samples" / SAMPLE).glob("*.png"))
GOOD, BAD = ([Image.open(file) for file in PARTS if file.name.startswith("ok") == is_good] for is_good in [True, False])
# How cameras and programs write their files: options of cjpeg, and a script.
LAYOUTS = [
    (["-grayscale"], None),
    (["-sample", "2x1"], None),
    (["-optimize"], None),
    (["-restart", "1"], None),
    (["-restart", "1"], SCRIPTS["separate"]),
    (["-progressive"], None),
    (["-progressive", "-restart", "1"], None),
]

# Several MCUs of the largest size, and a part of one.
WIDTH, HEIGHT = 51, 43
COLOURS = Image.fromarray(np.random.default_rng(1).integers(30, 225, (9, 11, 3), "u1")).resize((WIDTH, HEIGHT))
# Processors may round differently.
LEVELS_MAX = 2
PIXELS = f"""
<ir_version: 8, opset_import: ["" : 13]>
pixels (float[1, 3, {HEIGHT}, {WIDTH}] image) => (float[1, {3 * HEIGHT * WIDTH}] values) {{ values = Flatten (image) }}
"""
FACTORS = [f"{across}x{down}" for across in range(1, 5) for down in range(1, 5)]
USUAL = ["1x1", "2x1", "1x2", "2x2", "4x1"]


@pytest.fixture(scope="module")
def line(tmp_path_factory, web):
    home = tmp_path_factory.mktemp("jpeg")
    models = copy_models(home / "models", [SAMPLE])
    (models / "pixels/1").mkdir(parents=True)
    onnx.save(onnx.parser.parse_model(PIXELS), models / "pixels/1/model.onnx")
    (models / "pixels/model.toml").write_text('[predict]\nembedding = "pooled"\nresize = "stretch"\nscale = 1.0\n')
    (models / "steps.toml").write_text(f'[[steps]]\nname = "part"\nmodel = "{SAMPLE}"\nregions.all = [0, 0, 64, 64]\n')
    camera = {"url": web.url("stream", "jpeg"), "user": USER, "password_file": "camera.key", "delay": "0s"}
    with Line(home, [station("press", camera, model=SAMPLE)], models=models).secret("camera.key", PASSWORD) as line:
        line.wait_for_models([SAMPLE, "pixels", "steps"])
        yield line


def predict(line, model, file):
    return line.post(f"/v2/models/{model}/predict", file, {"Content-Type": "image/jpeg"}).json()


def difference(line, file):
    """The largest difference from Pillow's pixels, or the error."""
    response = predict(line, "pixels", file)
    if "error" in response:
        return response["error"]
    theirs = np.asarray(ImageOps.exif_transpose(Image.open(io.BytesIO(file))).convert("RGB"))
    return np.abs(theirs.transpose(2, 0, 1).ravel() - np.array(response["embedding"])).max()


def assert_equals_pillow(line, file, *about):
    found = difference(line, file)
    assert not isinstance(found, str) and found <= LEVELS_MAX, (found, about)


@pytest.mark.parametrize("layout", [*SCRIPTS, "progressive"])
def test_every_sampling_equals_pillow_or_is_named(line, layout):
    options = ["-progressive"] if layout == "progressive" else []
    colours = ["1x1,1x1", "2x1,2x1", "1x2,1x2", "2x2,2x2", "2x1,1x1", "1x1,2x2"]
    chance = random.Random(random_seed())
    for luma, colour in itertools.product(FACTORS, colours):
        restart = chance.choice(["0", "3B"])
        file = cjpeg(COLOURS, "-sample", f"{luma},{colour}", "-restart", restart, *options, script=SCRIPTS.get(layout))
        if luma in USUAL and colour == "1x1,1x1":
            assert_equals_pillow(line, file, luma, restart)
        elif file:
            found = difference(line, file)
            assert "its sampling factors are" in found if isinstance(found, str) else found <= LEVELS_MAX, (luma, colour)


def test_other_colours_and_tables_equal_pillow(line):
    for factors, options in itertools.product(USUAL, [[], ["-progressive"]]):
        assert_equals_pillow(line, cjpeg(COLOURS, "-grayscale", "-sample", factors, *options), factors, options)
    for options in [["-rgb"], ["-optimize"], ["-quality", "3"], ["-quality", "100"]]:
        assert_equals_pillow(line, cjpeg(COLOURS, *options), options)
    assert_equals_pillow(line, saved(COLOURS.convert("CMYK")))


def test_long_runs_of_zeros_in_a_plain_image_are_no_damage(line):
    plain = Image.new("RGB", (640, 480), "gray")
    for options, script in [(["-optimize"], None), (["-progressive"], None), ([], SCRIPTS["separate"])]:
        file = cjpeg(plain, *options, script=script)
        assert bytes(100) in file and set(predict(line, "pixels", file)["embedding"]) == {128}


def test_valid_files_of_other_kinds_are_named(line):
    # This cjpeg writes neither lossless files nor 12 bits. The frame header says what they are.
    with_header = lambda header: saved(COLOURS).replace(b"\xff\xc0\0\x11\x08", header)
    for file, words in [
        (cjpeg(COLOURS, "-arithmetic"), "arithmetic coding"),
        (cjpeg(COLOURS, "-arithmetic", "-progressive"), "arithmetic coding"),
        (with_header(b"\xff\xc3\0\x11\x08"), "lossless"),
        (with_header(b"\xff\xc1\0\x11\x0c"), "12 bits"),
        (saved(COLOURS, "TIFF", compression="jpeg"), "JPEG compression"),
        (b"\0\0\0\x18ftypheic\0\0\0\0mif1heic", "HEIC"),
    ]:
        error = difference(line, file)
        assert words in error and "broken" not in error and "damaged" not in error, error


@pytest.mark.parametrize("order", "<>")
@pytest.mark.parametrize(("kind", "value"), [(3, "H2x"), (4, "I")])
def test_the_first_exif_segment_turns_the_image(line, order, kind, value):
    def exif(turn):
        header = b"Exif\0\0" + (b"II" if order == "<" else b"MM")
        return header + struct.pack(f"{order}HIHHHI{value}I", 42, 8, 1, 0x112, kind, 1, turn, 0)

    segment = lambda body: b"\xff\xe1" + struct.pack(">H", len(body) + 2) + body
    for turn in range(1, 9):
        stored = COLOURS.transpose(Image.Transpose.TRANSPOSE) if turn > 4 else COLOURS
        file = saved(stored)
        for further in [b"", segment(exif(1)), segment(b"Exif\0\0the rest of a long one")]:
            assert_equals_pillow(line, file[:2] + segment(exif(turn)) + further + file[2:], turn, further)
        assert_equals_pillow(line, saved(stored, "PNG", exif=exif(turn)), turn)


def files(parts):
    layouts = itertools.cycle(LAYOUTS)
    return [cjpeg(part.convert("RGB"), *options, script=script) for part, (options, script) in zip(parts, layouts, strict=False)]


@pytest.mark.parametrize("model", [SAMPLE, "steps"])
def test_no_damaged_bad_part_is_ok_and_no_whole_part_is_rejected(line, model):
    chance = random.Random(random_seed())
    for parts, verdict in [(GOOD, "OK"), (BAD, "NOK")]:
        for file in files(parts):
            assert [predict(line, model, whole).get("verdict") for whole in [file, padded(file, chance)]] == [verdict] * 2
    responses = [(kind, predict(line, model, copy)) for file in files(BAD) for kind, copy in damaged(file, chance).items()]
    assert [kind for kind, response in responses if response.get("verdict") == "OK"] == []
    # What remains of a scan can be valid by chance.
    unnoticed = [kind for kind, response in responses if "the JPEG file" not in response.get("error", "")]
    assert len(unnoticed) <= len(responses) // 100, unnoticed


def test_a_station_passes_no_damaged_frame_and_every_whole_good_one(line, web):
    chance, numbers = random.Random(random_seed()), itertools.count()

    def inspect(frame, is_expected):
        """The results until the expected one. A comment makes each frame differ, as a sensor's noise would."""
        results = []
        web.scenes["jpeg"].file = lambda: frame[:2] + b"\xff\xfe\0\x0a%08d" % next(numbers) + frame[2:]

        def probe():
            results.append(line.trigger("press"))
            return is_expected(results[-1])

        line.wait_until(probe)
        return results

    is_rejected = lambda result: "the JPEG file" in (result["error"] or {}).get("message", "")
    is_inspected = lambda result: result["result"] != "error" or is_rejected(result)
    # A stream has no image without an end marker.
    copies = [copy for file in files(BAD) for kind, copy in damaged(file, chance).items() if kind != "truncated"]
    inspect(files(BAD[:1])[0], lambda result: result["result"] == "NOK")
    results = [result for copy in chance.sample(copies, 40) for result in inspect(copy, is_inspected)]
    assert "OK" not in [result["result"] for result in results] and any(map(is_rejected, results))

    good = [padded(file, chance) for file in files(GOOD)]
    inspect(good[0], lambda result: result["result"] == "OK")
    assert {inspect(file, is_inspected)[-1]["result"] for file in good} == {"OK"}
