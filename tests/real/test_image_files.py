"""Files as cameras save them, written by Pillow, give the result of the same pixels in 8 bits, or say why not."""

import io
import shutil
import struct
import zlib

import numpy as np
import pytest
import tifffile
from harness import ROOT, Member, copy_models, run
from PIL import Image

SAMPLES = ROOT / "models/samples/surface-defects"
GOOD, BAD = (np.asarray(Image.open(SAMPLES / f"{name}-00.png")) for name in ("ok", "scratch"))
NEW_SUBFILE_TYPE, FILL_ORDER, MAX_SAMPLE_VALUE, SAMPLE_FORMAT = 254, 266, 281, 339
LABELS = ["ok", "scratch", "dent", "stain", "crack"]
DEPTHS = [10, 12, 14, 16]


@pytest.fixture(scope="module")
def member(tmp_path_factory):
    """`surface-defects` has an image check and no depth, `plain` has neither, and `bits-N` has both.

    The scores of `lenient` pass every image, and those of `strict` none.
    """
    home = tmp_path_factory.mktemp("image-files")
    models = copy_models(home / "models", ["surface-defects"])
    settings = (models / "surface-defects/model.toml").read_text()
    variants = {f"bits-{bits}": settings.replace("[predict]\n", f"[predict]\nbit_depth = {bits}\n") for bits in DEPTHS}
    variants["plain"] = settings.partition("[predict.image_check]")[0]
    for name, keys in {"lenient": "", "lenient-12": "bit_depth = 12", "lenient-16": "bit_depth = 16"}.items():
        variants[name] = f"[predict]\nscale = {1 / 255}\n{keys}\nlabels = {LABELS}\nverdict.ok = {LABELS}\n"
    variants["strict"] = variants["lenient"] + "verdict.min_score = 2.0\n"
    variants["dark-field"] = variants["lenient"] + "image_check.max_brightness = 30\n"
    for name, text in variants.items():
        (shutil.copytree(models / "surface-defects", models / name) / "model.toml").write_text(text)
    step = '[[steps]]\nname = "{0}"\nmodel = "{0}"\n'
    (models / "both.toml").write_text(step.format("bits-12") + step.format("strict"))
    (models / "corner.toml").write_text(step.format("lenient") + "regions = { corner = [0, 0, 16, 16] }\n")
    with Member(home, models=models) as member:
        member.wait_for_models(["surface-defects", "both", "corner", *variants])
        yield member


def saved(pixels, kind="PNG", **options):
    file = io.BytesIO()
    (Image.fromarray(pixels) if isinstance(pixels, np.ndarray) else pixels).save(file, kind, **options)
    return file.getvalue()


def deep(pixels, bits):
    return np.rint(pixels * ((2**bits - 1) / 255)).astype("u2")


def with_chunk(png, name, data):
    return png[:33] + struct.pack(">I", len(data)) + name + data + struct.pack(">I", zlib.crc32(name + data)) + png[33:]


def predict(member, model, file):
    result = member.call(f"/v2/models/{model}/predict", file)
    del result["model_name"]
    return result


def rejection(member, model, file):
    response = member.post(f"/v2/models/{model}/predict", file)
    assert response.status == 400, response.body
    return response.json()["error"]


@pytest.mark.parametrize("bits", DEPTHS)
@pytest.mark.parametrize("pixels", [GOOD, BAD], ids=["good", "bad"])
def test_a_file_at_its_depth_gives_the_result_of_8_bits(member, bits, pixels):
    expected, samples = predict(member, "surface-defects", saved(pixels)), deep(pixels, bits)
    big_endian = Image.frombytes("I;16B", samples.shape[::-1], samples.astype(">u2").tobytes())
    for file in [saved(samples), saved(samples, "TIFF", compression="tiff_lzw"), saved(big_endian, "TIFF"), saved(pixels)]:
        assert predict(member, f"bits-{bits}", file) == expected


def test_a_model_without_the_setting_passes_no_file_of_fewer_bits(member):
    samples = deep(GOOD, 12)
    for file in [saved(samples), saved(samples, "TIFF", tiffinfo={MAX_SAMPLE_VALUE: 4095})]:
        assert "bit_depth" in rejection(member, "lenient", file)
        assert b"bit_depth" in member.post("/v2/models/surface-defects/predict", file).body
        (warning,) = predict(member, "strict", file)["warnings"]
        assert "bit_depth" in warning
        assert member.post("/v2/models/strict/predict?verdict", file).headers["x-lineside-warning"] == warning
        assert predict(member, "lenient-16", file)["verdict"] == "OK"
    assert "warnings" not in predict(member, "plain", with_chunk(saved(deep(GOOD, 16)), b"sBIT", b"\x0c"))


@pytest.mark.parametrize(("level", "cause"), [(2, "too dark"), (253, "too bright")])
def test_a_blank_frame_is_never_ok_and_a_part_on_such_a_ground_is(member, level, cause):
    blank = np.clip(np.random.default_rng(1).normal(level, 3, (480, 640)), 0, 255).astype("u1")
    part = blank.copy()
    part[470, 600:612] = 255 - level
    for kind in ("PNG", "JPEG", "BMP"):
        for model in ("lenient", "corner"):
            assert cause in rejection(member, model, saved(blank, kind))
            assert predict(member, model, saved(part, kind))["verdict"] == "OK"
    assert member.post("/v2/models/lenient/predict", saved(blank)).json()["code"] == "IMAGE_CHECK_FAILED"
    assert cause in rejection(member, "lenient-12", saved(deep(blank, 12)))
    assert cause in predict(member, "strict", saved(blank))["warnings"][0]


def test_a_stated_limit_says_that_black_is_good(member):
    assert predict(member, "dark-field", saved(np.zeros((64, 64), "u1")))["verdict"] == "OK"


def test_a_dark_part_is_not_brightened(member):
    dark = GOOD // 8
    responses = [member.post("/v2/models/bits-12/predict", saved(pixels)).json() for pixels in (deep(dark, 12), dark)]
    of_deep, of_bytes = (response.get("image_check") or response["error"] for response in responses)
    assert of_deep == of_bytes and "dark" in str(of_deep)


def test_values_beyond_the_depth_are_rejected_unless_a_station_scaled_them(member):
    samples = deep(GOOD, 12)
    samples[5, 5] = 4096
    assert "bit_depth = 12 would clip" in rejection(member, "bits-12", saved(samples))
    scaled = with_chunk(saved(deep(GOOD, 16)), b"fuLL", b"\x0c")
    assert predict(member, "bits-12", scaled) == predict(member, "bits-12", saved(GOOD))


def test_each_step_of_a_pipeline_reads_at_its_own_depth(member):
    file = saved(deep(BAD, 12))
    response = predict(member, "both", file)
    for step in response["steps"]:
        best = predict(member, step["name"], file)["labels"][0]
        assert step["result"]["labels"][0] == pytest.approx(best)
    assert response["warnings"] == predict(member, "strict", file)["warnings"]


@pytest.mark.parametrize("kind", ["TIFF", "PNG", "MPO"])
def test_a_file_with_a_second_frame_is_never_ok(member, kind):
    file = saved(GOOD, kind, save_all=True, append_images=[Image.fromarray(BAD)])
    assert "several pages or frames" in rejection(member, "plain", file)
    result = predict(member, "strict", file)
    assert "several pages or frames" in result.pop("warnings")[0]
    assert result == predict(member, "strict", saved(GOOD, kind))


def test_a_preview_is_no_second_frame(member):
    preview = Image.fromarray(GOOD).reduce(4)
    assert "warnings" not in predict(member, "plain", saved(GOOD, "MPO", save_all=True, append_images=[preview.copy()]))
    preview.encoderinfo = {"tiffinfo": {NEW_SUBFILE_TYPE: 1}}
    file = saved(GOOD, "TIFF", save_all=True, append_images=[preview])
    assert predict(member, "plain", file) == predict(member, "plain", saved(GOOD))


def test_a_channel_that_the_model_does_not_get_is_named(member):
    opaque = Image.fromarray(GOOD).convert("RGBA")
    assert "warnings" not in predict(member, "plain", saved(opaque))
    four = np.dstack([GOOD, GOOD, GOOD, BAD])
    for file in [saved(four), saved(Image.frombytes("RGBX", opaque.size, four.tobytes()), "TIFF")]:
        assert "further channel" in predict(member, "plain", file)["warnings"][0]


def test_a_valid_tiff_is_read_or_unsupported(member):
    gray = Image.fromarray(GOOD)
    assert predict(member, "plain", saved(gray, "TIFF", big_tiff=True)) == predict(member, "plain", saved(GOOD))
    for file in [
        *(saved(gray.convert(mode), "TIFF") for mode in ("P", "LA", "F", "I", "YCbCr")),
        saved(deep(GOOD, 12), "TIFF", tiffinfo={SAMPLE_FORMAT: 2}),
        saved(gray.convert("1"), "TIFF", compression="group3"),
    ]:
        error = rejection(member, "plain", file)
        assert "unsupported kind" in error and "save it as" in error and "broken" not in error


@pytest.mark.parametrize("compression", ["raw", "tiff_lzw"])
@pytest.mark.parametrize("pixels", [BAD, deep(BAD, 16)], ids=["8", "16"])
def test_the_fill_order_is_applied(member, monkeypatch, pixels, compression):
    # Pillow's own writer sets the tag, and leaves the bits as they are.
    monkeypatch.setattr("PIL.TiffImagePlugin.WRITE_LIBTIFF", True)
    file = saved(pixels, "TIFF", compression=compression, tiffinfo={FILL_ORDER: 2})
    assert Image.open(io.BytesIO(file)).tag_v2[FILL_ORDER] == 2
    assert predict(member, "plain", file) == predict(member, "plain", saved(BAD))


def test_planes_are_read_or_unsupported(member):
    planes = np.stack([GOOD, BAD, BAD.T])

    def planar(**layout):
        tifffile.imwrite(file := io.BytesIO(), planes, photometric="rgb", planarconfig="separate", **layout)
        return file.getvalue()

    for file in [planar(rowsperstrip=48), planar(tile=(32, 32)), planar(tile=(32, 48))]:
        assert predict(member, "plain", file) == predict(member, "plain", saved(planes.transpose(1, 2, 0)))
    assert "a separate plane for each channel" in rejection(member, "plain", planar(tile=(48, 48)))


def test_limits_are_found_at_the_models_depth(tmp_path):
    files = sorted(SAMPLES.glob("ok-*.png"))
    for file in files:
        (tmp_path / file.name).write_bytes(saved(deep(np.asarray(Image.open(file)), 12)))
    expected = run("models", "limits", *files).stdout
    assert "min_brightness" in expected
    assert run("models", "limits", tmp_path, "--bit-depth", "12").stdout == expected
    assert "--bit-depth" in run("models", "limits", tmp_path).stderr
