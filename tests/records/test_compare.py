"""`lineside models compare`. ONNX Runtime's Python package says which verdicts must change."""

import json

import numpy as np
import onnx
import onnxruntime
import pytest
from line import CLASSES, CLASSIFIER, TRAYS, surfaces
from onnxruntime.quantization import QuantType, quantize_dynamic
from PIL import Image

IMAGES = surfaces(*(f"{name}-{number:02}" for name in CLASSES for number in range(4)))


def exchanged(path, first, second):
    """Saves the classifier with two of its classes exchanged."""
    model = onnx.load(CLASSIFIER)
    order = list(range(len(CLASSES)))
    order[CLASSES.index(first)], order[CLASSES.index(second)] = CLASSES.index(second), CLASSES.index(first)
    for tensor in model.graph.initializer:
        if tensor.name.startswith("dense_"):
            tensor.CopyFrom(onnx.numpy_helper.from_array(onnx.numpy_helper.to_array(tensor)[..., order], tensor.name))
    onnx.save(model, path)
    return path


def verdicts(path):
    session = onnxruntime.InferenceSession(path)

    def verdict(image):
        pixels = np.asarray(Image.open(image).convert("L"), np.float32)[None, None] / 255
        return "ok" if session.run(None, {session.get_inputs()[0].name: pixels})[0].argmax() == 0 else "nok"

    return {part: verdict(image) for part, image in IMAGES.items()}


def expected(serving, candidate):
    before, after = verdicts(serving), verdicts(candidate)
    return {part: (before[part], after[part]) for part in IMAGES if before[part] != after[part]}


def compare(line, *arguments):
    done = line.run("models", "compare", *arguments, "--json", timeout=120)
    assert done.stdout, done.stderr
    report = json.loads(done.stdout)
    changes = {change["part"]: (change["serving"]["verdict"], change["candidate"]["verdict"]) for change in report["changes"]}
    return done.returncode, changes, report


@pytest.fixture(scope="module")
def blind(tmp_path_factory):
    """A version that passes dents, and fails good parts."""
    return exchanged(tmp_path_factory.mktemp("blind") / "retrained.onnx", "ok", "dent")


@pytest.fixture(scope="module")
def ids(line):
    return line.inspect("compared", IMAGES)


def test_a_file_is_compared_without_serving_or_being_recorded(line, ids, blind):
    def traces():
        metrics = line.fetch("/metrics").body.decode().splitlines()
        counted = [row for row in metrics if row.startswith("lineside_verdicts_total") and '"compared"' in row]
        return counted, line.records("--model", "compared"), line.command("models", "history", "compared")

    line.command("records", "correct", ids["dent-00"], "ok")
    line.command("records", "correct", ids["dent-01"], "nok")
    before = traces()
    code, changes, report = compare(line, "compared", blind)
    assert (code, changes) == (3, expected(CLASSIFIER, blind))
    assert [report[key] for key in ["images", "nok_to_ok", "ok_to_nok", "corrected"]] == [20, 4, 4, 2]
    assert report["serving"]["median_us"] > 0 < report["candidate"]["median_us"]
    assert before[0] and traces() == before

    # A change that a correction asks for is no objection.
    code, changes, report = compare(line, "compared", blind, "--part", "dent-00")
    assert (code, list(changes), report["serving"]["right"], report["candidate"]["right"]) == (0, ["dent-00"], 0, 1)


def test_a_quantised_file_gets_the_serving_settings(line, ids, tmp_path):
    int8 = tmp_path / "int8.onnx"
    quantize_dynamic(CLASSIFIER, int8, weight_type=QuantType.QUInt8)
    code, changes, report = compare(line, "compared", int8)
    assert (code, changes, report["images"]) == (3 if changes else 0, expected(CLASSIFIER, int8), len(ids))
    assert report["candidate"]["inherited"] == ["model.toml"]


def test_versions_that_no_longer_serve_are_candidates(line, blind, tmp_path):
    line.inspect("replaced", IMAGES)
    newest = exchanged(tmp_path / "third.onnx", "ok", "crack")
    for file in [blind, newest]:
        line.command("models", "push", file, "--name", "replaced", timeout=60)
    # The first is in the member's repository, and the second is a replica.
    assert compare(line, "replaced", "1")[:2] == (3, expected(newest, CLASSIFIER))
    assert compare(line, "replaced", "2")[:2] == (3, expected(newest, blind))
    assert "no running member has it" in line.run("models", "compare", "replaced", "9").stderr


def test_a_pipeline_or_one_of_its_steps_is_compared(line, blind, tmp_path):
    line.inspect("tray-inspection", {name: TRAYS / f"{name}.png" for name in ["good", "incomplete", "scratched"]})
    assert compare(line, "surface-defects", blind, "--pipeline", "tray-inspection")[:2] == (3, {"good": ("ok", "nok")})
    line.command("models", "pull", "tray-inspection", "--to", tmp_path)
    for file in tmp_path.rglob("model.toml"):
        file.write_text(file.read_text().replace("count = 6", "count = 5"))
    _, changes, _ = compare(line, "tray-inspection", tmp_path / "tray-inspection")
    assert changes == {"good": ("ok", "nok"), "incomplete": ("nok", "ok")}
    assert "no step of" in line.run("models", "compare", "compared", blind, "--pipeline", "tray-inspection").stderr


def test_a_comparison_of_nothing_fails(line, ids, blind, tmp_path):
    (tmp_path / "cut.onnx").write_bytes(blind.read_bytes()[:999])
    for arguments, message in [([blind, "--until", "1h"], "nothing was compared"), ([tmp_path / "cut.onnx"], "does not load")]:
        done = line.run("models", "compare", "compared", *arguments, timeout=120)
        assert (done.returncode, message in done.stderr) == (1, True), done.stderr
