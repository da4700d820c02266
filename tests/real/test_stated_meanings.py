"""What a model's file states about its pixels, classes and outputs is applied, or rejected by name."""

import io

import pytest
from graphs import ML, Graph, load_error, parameters, save, tensor
from harness import Member
from onnx import TensorProto, helper
from PIL import Image

PIXEL = (255, 51, 0)
COLOURS = ["red", "green", "blue"]
FORMAT, RANGE = "Image.BitmapPixelFormat", "Image.NominalPixelRange"
CUSTOM_VISION = {FORMAT: "Bgr8", RANGE: "NominalRange_0_255"}
TEXT, LABEL = tensor(None, 1, kind=TensorProto.STRING), tensor(None, kind=TensorProto.INT64)


def maps(key=TensorProto.STRING):
    return helper.make_sequence_type_proto(helper.make_map_type_proto(key, tensor()))


def channel_means(metadata):
    g = Graph(x=tensor(1, 3, 8, 8))
    g("ReduceMean", "x", axes=[2, 3], keepdims=0, outputs=["y"])
    return g.model(metadata, y=tensor(1, 3))


def colour_map(*image):
    """Its classes are not in the order of their names."""
    g = Graph(x=tensor(None, 3, *image))
    scores = g("ReduceMean", "x", axes=[2, 3], keepdims=0) if image else "x"
    g("ZipMap", scores, domain=ML, classlabels_strings=COLOURS, outputs=["y"])
    return g.model(y=maps())


def ml_net(**more):
    g = Graph(state=TEXT, heat=tensor(None, 1))
    g("Identity", "state", outputs=["state_again"])
    g("Cast", g("Greater", g("Reshape", "heat", [-1]), 200.0), to=TensorProto.INT64, outputs=["alarm"])
    weights = {"coefficients": [1.0, -1.0], "intercepts": [-70.0, 70.0], "post_transform": "SOFTMAX"}
    g("LinearClassifier", "heat", domain=ML, classlabels_strings=["worn", "good"], outputs=["class", "score"], **weights)
    g("Unsqueeze", "class", [1], outputs=["predicted"])
    return g.model(state_again=TEXT, **more, predicted=TEXT, score=tensor(None, 2))


def catboost():
    """As it exports the classes 1 and 2."""
    g = Graph(x=tensor(None, 1))
    nodes = {"treeids": [0] * 3, "nodeids": [0, 1, 2], "featureids": [0] * 3, "values": [0.0] * 3}
    nodes |= {"modes": ["BRANCH_GT", "LEAF", "LEAF"], "truenodeids": [2, 0, 0], "falsenodeids": [1, 0, 0]}
    leaves = {"treeids": [0] * 4, "nodeids": [1, 1, 2, 2], "ids": [0, 1, 0, 1], "weights": [2.0, -2.0, -2.0, 2.0]}
    tree = {f"nodes_{key}": it for key, it in nodes.items()} | {f"class_{key}": it for key, it in leaves.items()}
    classes = {"domain": ML, "classlabels_int64s": [1, 2]}
    g("TreeEnsembleClassifier", "x", post_transform="LOGISTIC", outputs=["label", "scores"], **classes, **tree)
    g("ZipMap", "scores", outputs=["probabilities"], **classes)
    return g.model(label=LABEL, probabilities=maps(TensorProto.INT64))


# The metadata, the settings, and what the model gets for PIXEL.
PIXELS = {
    "custom-vision": (CUSTOM_VISION, "", [0, 51, 255]),
    "signed": ({RANGE.upper(): "normalized_1_1", "Image.ColorSpaceGamma": "Linear"}, "", [1, -0.6, -1]),
    "video": ({FORMAT: "Rgb8", RANGE: "NominalRange_16_235"}, "", [235, 59.8, 16]),
    "overridden": (CUSTOM_VISION, 'channels = "rgb"\nmean = [0.5]', [0.5, -0.3, -0.5]),
}
# The labels of the settings, and those of red, green and blue.
LABELS = {
    "unnamed": ("", COLOURS),
    "same": (f"labels = {COLOURS}", COLOURS),
    "shuffled": ("labels = ['green', 'blue', 'red']", COLOURS),
    "renamed": ("labels = ['rot', 'gruen', 'blau']", ["rot", "gruen", "blau"]),
}
TRITON = 'max_batch_size: 0\noutput { name: "y" data_type: TYPE_FP32 dims: [-1, -1] label_filename: "labels.txt" }'
MODELS = {
    **{name: (channel_means(metadata), f"[predict]\n{keys}") for name, (metadata, keys, _) in PIXELS.items()},
    **{f"image-{name}": (colour_map(8, 8), f"[predict]\n{keys}") for name, (keys, _) in LABELS.items()},
    **{f"table-{name}": (colour_map(), f"[table]\n{keys}") for name, (keys, _) in LABELS.items()},
    "triton": (colour_map(), {"config.pbtxt": TRITON, "labels.txt": "\n".join(COLOURS)}),
    "ml-net": (ml_net(), ""),
    "ambiguous": (ml_net(alarm=LABEL), ""),
    "named": (ml_net(alarm=LABEL), "[table]\nlabel_output = 'predicted'\noutput = 'score'\nlabels = ['good', 'worn']"),
    "catboost": (catboost(), ""),
}
REJECTED = {
    "alpha": (channel_means({FORMAT: "Bgra8"}), "[predict]", FORMAT),
    "confused": (colour_map(), "[table]\nlabels = ['blue', 'green', 'rot']", "another of its classes"),
    "repeated": (ml_net(), "[table]\nlabel_output = 'state_again'", "repeats an input"),
    "comma": (channel_means({}), "[predict]\nthreshold = 0,5", "decimal point"),
}


@pytest.fixture(scope="module")
def member(tmp_path_factory):
    home = tmp_path_factory.mktemp("meanings")
    with Member(home, models=save(home / "models", MODELS | {name: case[:2] for name, case in REJECTED.items()})) as member:
        member.wait_for_models(MODELS)
        yield member


def image_labels(member, model):
    Image.new("RGB", (8, 8), PIXEL).save(file := io.BytesIO(), "PNG")
    return member.call(f"/v2/models/{model}/predict", file.getvalue())["labels"]


@pytest.mark.parametrize("model", PIXELS)
def test_image_metadata_sets_channel_order_and_range(member, model):
    scores = {label["index"]: label["score"] for label in image_labels(member, model)}
    assert [scores[index] for index in range(3)] == pytest.approx(PIXELS[model][2], abs=1e-3)
    assert ("ColorSpaceGamma" in parameters(member, model).get("warnings", "")) == (model == "signed")


@pytest.mark.parametrize("name", LABELS)
def test_scores_get_the_labels_of_their_classes(member, name):
    expected = LABELS[name][1]
    assert [label["label"] for label in image_labels(member, f"image-{name}")] == expected
    [row] = member.call(f"/v2/models/table-{name}/predict", [[0.7, 0.2, 0.1]])["rows"]
    assert (row["label"], list(row["scores"])) == (expected[0], expected)


def test_raw_scores_are_sorted_by_name_and_say_so(member):
    request = {"inputs": [{"name": "x", "datatype": "FP32", "shape": [1, 3], "data": [3, 2, 1]}]}
    assert member.call("/v2/models/triton/infer", request)["outputs"][0]["data"] == [1, 2, 3]
    assert "sorted by label" in parameters(member, "triton")["warnings"]
    top_class = {**request, "outputs": [{"name": "y", "parameters": {"classification": 1}}]}
    assert member.call("/v2/models/triton/infer", top_class)["outputs"][0]["data"][0].endswith(":2:red")


def test_a_label_is_the_prediction_and_never_a_guess(member):
    record = {"state": "good", "heat": 95}
    assert member.call("/v2/models/ml-net/predict", record)["rows"][0]["label"] == "worn"
    [row] = member.call("/v2/models/named/predict", record)["rows"]
    assert (row["label"], row["scores"]["worn"]) == ("worn", 1)
    assert b"name one of alarm, predicted with label_output" in member.post("/v2/models/ambiguous/predict", record).body


def test_catboosts_two_classes_keep_their_numbers(member):
    assert [row["label"] for row in member.call("/v2/models/catboost/predict", [[-1], [1]])["rows"]] == ["1", "2"]


@pytest.mark.parametrize("model", REJECTED)
def test_what_cannot_be_applied_is_rejected_by_name(member, model):
    assert REJECTED[model][2] in load_error(member, model)
