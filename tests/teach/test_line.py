"""From an empty data directory: teach, inspect, correct, teach again, roll back."""

import shutil

import pytest
from harness import ROOT
from plant import SMALL, Camera, Line, folder, part, png

UNKNOWN = "nothing is known about missed defects"


@pytest.fixture(scope="module")
def line(tmp_path_factory):
    with Camera() as camera, Line(tmp_path_factory.mktemp("line"), camera) as line:
        yield line


def test_a_station_learns_from_corrections(line, tmp_path):
    good = folder(tmp_path / "good", range(12))
    code, first = line.teach("--good", good, *SMALL)
    assert (code, first["version"], first["report"]["missed_defects_unknown"]) == (0, "1", True)
    line.wait_until(lambda: UNKNOWN in line.run("stations").stdout)

    stamped, stained = line.inspect("stamped", part(20, "stamp")), line.inspect("stained", part(21, "stain"))
    assert [record["verdict"] for record in [stamped, stained, line.inspect("other", part(27, "stamp"))]] == ["nok"] * 3
    assert "colour" in [found["label"] for found in stained["labels"]]
    assert line.inspect("plain", part(0))["verdict"] == "ok"
    assert line.call("/v2/models/plates/predict?heatmap", png(part(21, "stain")))["heatmap"]["png"]

    line.command("records", "correct", stamped["id"], "ok")
    line.command("records", "correct", stained["id"], "nok")
    shutil.rmtree(good)
    code, held = line.teach("--records", "press")
    origins = [image["origin"] for image in held["report"]["good"] + held["report"]["bad"]]
    assert sorted(origins) == ["correction"] * 2 + ["folder"] * 12
    # The stamp is odd, and teaches because somebody has corrected its record.
    assert ([image["kept"] for image in held["report"]["odd"]], held["report"]["changes"]["images_added"]) == ([True], 2)
    # Nobody has said that the other stamped part is good.
    [comparison] = held["comparisons"]
    assert (comparison["images"], [change["part"] for change in comparison["changes"]]) == (2, ["other"])
    assert (code, held["version"]) == (3, None)
    line.wait_for_version(1)

    code, second = line.teach("--records", "press", "--accept")
    assert (code, second["version"], second["report"]["model_sha256"]) == (0, "2", held["report"]["model_sha256"])
    line.wait_for_version(2)
    assert line.inspect("stamped again", part(20, "stamp"))["verdict"] == "ok"
    assert line.inspect("stained again", part(23, "stain"))["verdict"] == "nok"
    line.wait_until(lambda: UNKNOWN not in line.run("stations").stdout)

    line.command("models", "rollback", "plates", timeout=120)
    line.wait_for_version(1)
    assert line.inspect("stamped once more", part(20, "stamp"))["verdict"] == "nok"
    line.wait_until(lambda: UNKNOWN in line.run("stations").stdout)

    _, unconfirmed = line.teach("--records", "press", "--model-labelled", "--to", tmp_path / "models")
    assert "model-labelled" in {image["origin"] for image in unconfirmed["report"]["bad"]}
    assert "are model-labelled" in (tmp_path / "models/plates/1/report.txt").read_text()


def test_a_trained_model_is_not_replaced_unasked(line, tmp_path):
    line.command("models", "push", ROOT / "models/repository/surface-defects")
    code, held = line.teach("--good", folder(tmp_path / "good", range(10)), *SMALL, name="surface-defects")
    assert (code, held["pushed"], held["objections"]) == (3, None, ["the serving version 1 was not taught"])
