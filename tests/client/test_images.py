"""An image object gives the same result as the file that it was opened from, or is rejected."""

import io

import numpy as np
import pytest
from lineside_client import Client
from lineside_client._image import encode
from PIL import Image, ImageOps

DEEP = np.random.default_rng(1).integers(1 << 16, size=(40, 56, 4), dtype="u2")
RGBA = Image.fromarray((DEEP >> 8).astype("u1"))
RGB = RGBA.convert("RGB")
FLIPPED = ImageOps.flip(RGB)


def saved(image, kind, orientation=None, **options):
    if orientation:
        options["exif"] = Image.Exif()
        options["exif"][274] = orientation
    file = io.BytesIO()
    image.save(file, kind, **options)
    return file.getvalue()


def gray16(mode, order):
    return Image.frombytes(mode, RGB.size, DEEP[..., 0].astype(f"{order}u2").tobytes())


# Files of which PIL has the same pixels as a node.
EXACT = {
    **{f"{mode}.png": saved(RGBA.convert(mode), "PNG") for mode in ("1", "L", "LA", "P", "RGB", "RGBA")},
    **{f"{mode}.bmp": saved(RGB.convert(mode), "BMP") for mode in ("1", "L", "P", "RGB")},
    **{f"{mode}.tiff": saved(RGBA.convert(mode), "TIFF") for mode in ("1", "L", "RGB", "RGBA")},
    **{f"turned-{turn}.{kind}": saved(RGB, kind, turn) for turn in range(2, 9) for kind in ("png", "tiff")},
    "turned-gray.tiff": saved(RGB.convert("L"), "TIFF", 6),
    "transparent.png": saved(RGB.quantize(4), "PNG", transparency=1),
    "gray16.png": saved(gray16("I;16", "<"), "PNG"),
    "little-endian.tiff": saved(gray16("I;16", "<"), "TIFF"),
    "big-endian.tiff": saved(gray16("I;16B", ">"), "TIFF"),
}
FILES = {
    **EXACT,
    **{f"{mode}.jpeg": saved(RGB.convert(mode), "JPEG") for mode in ("L", "RGB", "CMYK")},
    "turned.jpeg": saved(RGB, "JPEG", 6),
    "CMYK.tiff": saved(Image.frombytes("CMYK", RGBA.size, RGBA.tobytes()), "TIFF"),
    "rgb16.png": encode(DEEP[..., :3], "RGB"),
    "rgba16.png": encode(DEEP, "RGB"),
}


@pytest.fixture(scope="module")
def predict(cluster):
    """The heatmap makes the result depend on the position of the pixels. Warnings are about the file, not about its pixels."""
    with Client(f"http://{cluster.founder.http}") as client:
        yield lambda image, **options: client.predict("anomaly", image, heatmap=True, **options).raw | {"warnings": []}


def test_the_model_notices_orientation_and_rounding(predict):
    assert predict(FLIPPED) != predict(RGB) != predict(FILES["rgb16.png"])


@pytest.mark.parametrize("name", FILES)
def test_an_opened_image_equals_its_file(predict, name, tmp_path):
    (tmp_path / name).write_bytes(FILES[name])
    expected = predict(FILES[name])
    assert predict(Image.open(io.BytesIO(FILES[name]))) == expected
    with Image.open(tmp_path / name) as image:
        assert predict(image) == expected
        image.load()
        assert predict(image) == expected


@pytest.mark.parametrize("name", EXACT)
def test_pixels_without_their_file_equal_it(predict, name):
    image = Image.open(io.BytesIO(EXACT[name]))
    image.load()
    assert predict(image) == predict(ImageOps.exif_transpose(image)) == predict(EXACT[name])


@pytest.mark.parametrize(("mode", "order"), [("I;16", "<"), ("I;16L", "<"), ("I;16B", ">"), ("I;16N", "=")])
def test_byte_order_changes_nothing(predict, mode, order):
    array = DEEP.astype(f"{order}u2")
    assert predict(gray16(mode, order)) == predict(array[..., 0]) == predict(FILES["big-endian.tiff"])
    rounded = np.rint(DEEP / 257).astype("u1")
    assert predict(array[..., [2, 1, 0, 3]], channels="BGR") == predict(rounded, channels="RGB")


def test_the_object_counts_where_it_differs_from_its_file(predict, tmp_path):
    file = tmp_path / "part.png"
    RGB.save(file)
    with Image.open(file) as edited, Image.open(file) as loaded:
        edited.paste(FLIPPED)
        assert predict(edited) == predict(FLIPPED)
        loaded.load()
    for overwritten in (saved(FLIPPED, "PNG"), b"no image"):
        file.write_bytes(overwritten)
        assert predict(loaded) == predict(RGB)
    for kind in ("png", "tiff"):
        frames = Image.open(io.BytesIO(saved(RGB, kind, save_all=True, append_images=[FLIPPED.copy()])))
        assert predict(frames) == predict(RGB)
        frames.seek(1)
        assert predict(frames) == predict(FLIPPED)


@pytest.mark.parametrize("kind", ["GIF", "TIFF"])
def test_a_file_that_only_pil_decodes_is_sent_as_pixels(predict, kind):
    image = RGB.quantize(16)
    assert predict(Image.open(io.BytesIO(saved(image, kind)))) == predict(image.convert("RGB"))


def test_ambiguous_and_closed_images_are_rejected(predict):
    with io.BytesIO(FILES["RGB.png"]) as file:
        closed = Image.open(file)
    for image, advice in [
        (RGB.convert("I"), "no fixed range"),
        (RGB.convert("F"), "no fixed range"),
        (DEEP[..., 0].astype("i2"), "uint16"),
        (Image.open(io.BytesIO(FILES["turned.jpeg"])).convert("RGB"), "exif_transpose"),
        (closed, "keep it open"),
    ]:
        with pytest.raises((TypeError, ValueError), match=advice):
            predict(image)
