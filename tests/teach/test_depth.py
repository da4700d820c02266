"""Teaching from a camera's 12 bits in 16-bit files."""

import json
import tomllib

import numpy as np
import pytest
from PIL import Image
from plant import SMALL, part, teach


def test_12_bits_are_derived_and_give_the_pixels_of_8_bits(tmp_path):
    versions = {}
    for name, dtype, factor in [("bytes", "u1", 1), ("words", "u2", 16)]:
        (tmp_path / name).mkdir()
        for number in range(11):
            # One part is so dark that 10 bits would hold it.
            pixels = np.asarray(part(number).convert("L")) // (4 if number == 0 else 1)
            image = Image.fromarray(pixels.astype(dtype) * factor)
            image.save(tmp_path / name / f"{number}.tif", save_all=True, append_images=[image.copy()] if number == 1 else [])
        flags = ["--station-region", "20,20,300,220", *SMALL, "--to", tmp_path / "models", "--json"]
        done = teach(tmp_path, name, "--good", tmp_path / name, *flags)
        assert done.returncode == 0, done.stderr
        settings = tomllib.loads((tmp_path / "models" / name / "1/model.toml").read_text())
        versions[name] = settings["predict"], " ".join(json.loads(done.stdout)["report"]["notes"])

    (plain, plain_notes), (deep, deep_notes) = versions.values()
    assert "bit_depth = 12" in deep_notes and "bit_depth" not in plain_notes
    assert "several pages" in plain_notes and "bytes/1.tif" in plain_notes and "are gray" in plain_notes
    assert deep.pop("bit_depth") == 12
    # The limits of the image check come from the pixels that the model gets.
    assert deep["image_check"] == plain["image_check"]


@pytest.mark.full
def test_a_deeper_bad_image_changes_no_depth_and_is_named(tmp_path):
    def save(folder, name, image, factor):
        (tmp_path / folder).mkdir(exist_ok=True)
        Image.fromarray(np.asarray(image.convert("L")).astype("u2") * factor).save(tmp_path / folder / f"{name}.tif")

    for number in range(10):
        save("good", number, part(number), 16)
    save("bad", "stained", part(20, "stain"), 16)
    save("bad", "dazzled", part(21), 256)
    done = teach(tmp_path, "words", "--good", tmp_path / "good", "--bad", tmp_path / "bad", *SMALL, "--to", tmp_path, "--json")
    assert done.returncode == 0, done.stderr
    assert tomllib.loads((tmp_path / "words/1/model.toml").read_text())["predict"]["bit_depth"] == 12
    assert any(one["name"].endswith("dazzled.tif") for one in json.loads(done.stdout)["report"]["left_out"])
