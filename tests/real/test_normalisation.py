"""A verdict needs a known normalisation: from the settings, the exporter's files or the graph."""

import io
import json

import numpy as np
import onnxruntime
import pytest
from graphs import Graph, load_error, save, tensor
from harness import Member, run
from onnx import TensorProto, numpy_helper
from PIL import Image

PIXEL = (255, 51, 0)
MEAN, STD = np.reshape([[0.485, 0.456, 0.406], [0.229, 0.224, 0.225]], (2, 1, 3, 1, 1))
LABELS = '[predict]\nlabels = ["red", "green", "blue"]\nactivation = "none"\n'
VERDICT = '[predict.verdict]\nok = ["red"]\n'
CHOICE = "`mean = [0.485, 0.456, 0.406]` and `std = [0.229, 0.224, 0.225]`"


def model(begin=lambda g: "x", kind=TensorProto.FLOAT, metadata=None):
    """The mean of each channel, behind the operations that `begin` adds."""
    g = Graph(x=tensor(1, 3, 8, 8, kind=kind))
    g("ReduceMean", g("Cast", begin(g), to=TensorProto.FLOAT), axes=[2, 3], keepdims=0, outputs=["y"])
    return g.model(metadata, y=tensor(1, 3))


def unfolded(g):
    """As PyTorch exports `(x - mean[:, None, None]) / std[:, None, None]` without constant folding."""
    mean, std = (g("Constant", value=numpy_helper.from_array(it.ravel().astype("f4"))) for it in (MEAN, STD))
    return g("Div", g("Sub", "x", g("Unsqueeze", mean, [1, 2])), g("Unsqueeze", std, [1, 2]))


# Each model's graph, its further settings, and the value of white in its input.
KNOWN = {
    "torchvision": (model(lambda g: g("Div", g("Sub", "x", MEAN), STD)), "", 1),
    "unfolded": (model(unfolded), "", 1),
    "keras": (model(lambda g: g("Add", g("Mul", 1 / 127.5, "x"), -1.0)), "", 255),
    "caffe": (model(lambda g: g("Sub", "x", MEAN * 255)), "", 255),
    "half": (model(lambda g: g("Div", "x", np.float16(255)), TensorProto.FLOAT16), "", 255),
    "bytes": (model(kind=TensorProto.UINT8), "", 255),
    "metadata": (model(metadata={"Image.NominalPixelRange": "NominalRange_0_255"}), "", 255),
    "scale": (model(), "scale = 1\n", 255),
    "mean": (model(), "mean = [0]\n", 1),
    "overridden": (model(lambda g: g("Div", "x", 255.0)), "scale = 0.003921569\n", 1),
}
STEP = '[[steps]]\nname = "colour"\nmodel = "no-verdict"\n'
JUDGE = '[[steps]]\nname = "judge"\nmodel = "mean"\n'
PIPELINES = {
    "rule": STEP + '[verdict]\nrequire = [{ step = "colour", labels = ["red"], count = 1 }]\n',
    "condition": STEP + JUDGE + 'when = { step = "colour", labels = ["red"], count = 1 }\n',
    "listing": STEP,
    "aside": STEP + JUDGE,
}
REJECTED = {"unstated", "inception", "rule", "condition"}


@pytest.fixture(scope="module")
def repository(tmp_path_factory):
    models = {name: (graph, LABELS + keys + VERDICT) for name, (graph, keys, _) in KNOWN.items()}
    models["unstated"] = (model(), LABELS + VERDICT)
    # It converts from ImageNet's normalisation, and so needs that.
    models["inception"] = (model(lambda g: g("Add", g("Mul", "x", STD / 0.5), (MEAN - 0.5) / 0.5)), LABELS + VERDICT)
    models["no-verdict"] = (model(), LABELS)
    repository = save(tmp_path_factory.mktemp("normalisation") / "models", models)
    for name, steps in PIPELINES.items():
        (repository / f"{name}.toml").write_text(steps)
    return repository


@pytest.fixture(scope="module")
def member(repository):
    with Member(repository.parent, models=repository) as member:
        member.wait_for_models({*KNOWN, *PIPELINES, "no-verdict"} - REJECTED)
        yield member


@pytest.mark.parametrize("name", KNOWN)
def test_a_model_gets_the_pixels_that_it_expects(member, name):
    graph, _, white = KNOWN[name]
    image = Image.new("RGB", (8, 8), PIXEL)
    image.save(file := io.BytesIO(), "PNG")
    kind = {"half": "f2", "bytes": "u1"}.get(name, "f4")
    pixels = (np.asarray(image, float).transpose(2, 0, 1)[None] * white / 255).astype(kind)
    [[expected]] = onnxruntime.InferenceSession(graph.SerializeToString()).run(None, {"x": pixels})
    response = member.call(f"/v2/models/{name}/predict", file.getvalue())
    scores = {label["index"]: label["score"] for label in response["labels"]}
    assert [scores[index] for index in range(3)] == pytest.approx(expected, abs=2e-3)
    assert response["verdict"] == "OK"


@pytest.mark.parametrize("name", sorted(REJECTED))
def test_a_verdict_on_a_guess_is_rejected_with_the_choices(member, name):
    reason = load_error(member, name)
    assert CHOICE in reason and "`scale = 1` for 0 to 255" in reason, reason


@pytest.mark.parametrize("flags", [[], ["--run"]])
def test_the_check_finds_the_same_models(repository, flags):
    done = run("models", "check", repository, *flags, "-o", "json")
    reasons = {it["name"]: it["versions"][0].get("reason") for it in json.loads(done.stdout)["models"]}
    assert {name: CHOICE in reason for name, reason in reasons.items() if reason} == dict.fromkeys(REJECTED, True)
    assert done.returncode == 1
