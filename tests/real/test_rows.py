"""Rows are joined or cut only where the graph proves, or somebody states, that they are independent."""

import shutil
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import onnxruntime
import pytest
from graphs import Graph, load_error, parameters, save, tensor
from harness import copy_models
from onnx import TensorProto
from wire import Node

ON, OFF, TABLE = '[batching]\nmode = "on"\n', '[batching]\nmode = "off"\n', "[table]\n"
ROWS = tensor("batch", 1)


def floor():
    """Limits readings to 80 below their peak, which the probe's numbers from 0 to 1 do not show."""
    g = Graph(x=ROWS)
    g("Max", "x", g("Sub", g("ReduceMax", "x"), 80.0), outputs=["y"])
    return g.model(y=ROWS)


def single(operator, *constants, x=ROWS, y=ROWS):
    g = Graph(x=x)
    g(operator, "x", *constants, outputs=["y"])
    return g.model(y=y)


def quantised():
    g = Graph(x=ROWS)
    g("Cast", g("DynamicQuantizeLinear", g("Ceil", "x"), outputs=["q", "scale", "zero"]), to=TensorProto.FLOAT, outputs=["y"])
    return g.model(y=ROWS)


def branch():
    """Its subgraph reads the rows without listing them."""
    inner, g = Graph(), Graph(x=ROWS)
    inner("Floor", inner("ReduceMax", "x", outputs=["peak"]), outputs=["level"])
    body = inner.model(level=tensor(1, 1)).graph
    g("Add", "x", g("Reshape", g("If", True, then_branch=body, else_branch=body), [1]), outputs=["y"])
    return g.model(y=ROWS)


def decoder(pads):
    """As tf2onnx writes a transposed convolution: it reorders the pads, and reshapes to a size that it knows."""
    g, names = Graph(x=tensor("batch", 2, 4)), list("abcdef")
    g("Split", pads, outputs=names)
    wide = g("ConvTranspose", "x", np.zeros((2, 1, 3)), strides=[2], pads=[0, 1], group=2)
    g("Reshape", g("Pad", wide, g("Concat", *reversed(names), axis=0)), [-1, 16], outputs=["y"])
    return g.model(y=tensor("batch", 16))


def triton(more=""):
    return {"config.pbtxt": f"max_batch_size: 8\n{more}"}


MODELS = {
    "proven": (single("Relu"), TABLE),
    "off": (single("Relu"), OFF + TABLE),
    "misdeclared": (single("Relu", y=tensor(1, 1)), TABLE),
    "fixed": (single("Relu", x=tensor(1, 1), y=tensor(1, 1)), TABLE),
    # With this delay, concurrent requests would share a batch.
    "floor": (floor(), '[batching]\nmax_delay = "200ms"\n' + TABLE),
    "stated": (floor(), ON + TABLE),
    "only-stated": (floor(), ON + "max_size = 1\n" + TABLE),
    "branch": (branch(), ""),
    "decoder": (decoder([-1, 0, 0, 1, 0, 0]), ""),
    "shifted": (decoder([0, 0, -1, 0, 0, 1]), ""),
    "triton": (floor(), triton()),
    "triton-vetoed": (single("CumSum", 0), triton("dynamic_batching {}")),
    "triton-quantised": (quantised(), triton("dynamic_batching {}")),
}


@pytest.fixture(scope="module")
def member(tmp_path_factory):
    home = tmp_path_factory.mktemp("rows")
    models = save(copy_models(home / "models", ["embed"]), MODELS | {"demanded": (single("CumSum", 0), ON)})
    with (shutil.copytree(models / "embed", models / "embed-off") / "model.toml").open("a") as file:
        file.write(OFF)
    with Node(home, models=models) as member:
        member.wait_for_models([*MODELS, "embed", "embed-off"])
        yield member


def runs(member, model):
    return member.fetch(f"/v2/models/{model}/stats").json()["model_stats"][0]["execution_count"]


def whole(model, x):
    return onnxruntime.InferenceSession(MODELS[model][0].SerializeToString()).run(None, {"x": x})[0]


@pytest.mark.parametrize(
    "model,is_independent,words",
    [
        ("proven", True, ["the graph proves", 'mode = "off"']),
        ("off", False, ['mode = "off"']),
        ("floor", False, ['"ReduceMax" may mix rows', 'mode = "on"']),
        ("branch", False, ['"If" has a subgraph']),
        ("decoder", True, ["the graph proves"]),
        ("shifted", False, ['"Pad" may mix rows']),
        ("stated", True, ["batching: up to 16 rows", 'mode = "on" states']),
        ("only-stated", True, ["no batching", 'mode = "on" states']),
        ("triton", True, ["max_batch_size in config.pbtxt states"]),
        ("triton-vetoed", False, ["no batching", "config.pbtxt has dynamic_batching", "CumSum"]),
        ("triton-quantised", False, ["no batching", "config.pbtxt has dynamic_batching", "dynamically quantised"]),
    ],
)
def test_the_answer_has_a_reason(member, model, is_independent, words):
    assert parameters(member, model)["lineside.independent_rows"] == str(is_independent).lower()
    shown = member.run("models", model).stdout
    assert all(word in shown for word in words), shown


def test_a_demand_that_the_probe_vetoes_fails_the_load(member):
    assert "depends on its neighbours" in load_error(member, "demanded")


def test_concurrent_requests_keep_their_own_results(member):
    requests = [np.array([[100 * client], [0]], "f4") for client in range(8)]
    with ThreadPoolExecutor(len(requests)) as clients:
        for x, outputs in zip(requests, clients.map(lambda x: member.infer("floor", {"x": x}), requests), strict=True):
            assert outputs["y"].tolist() == whole("floor", x).tolist()


@pytest.mark.parametrize(
    "model,expected", [("proven", 2), ("misdeclared", 2), ("only-stated", 2), ("fixed", 1100), ("floor", 1), ("off", 1)]
)
def test_a_table_is_cut_only_if_its_rows_are_independent(member, model, expected):
    before = runs(member, model)
    assert member.call(f"/v2/models/{model}/predict", [[1]] * 1100)["rows"] == [{"value": 1}] * 1100
    assert runs(member, model) - before == expected
    assert ("lineside.chunk_task" in parameters(member, model)) == (expected > 1)


def test_a_long_table_over_time_gives_the_result_of_the_whole(member):
    x = np.arange(9000, dtype="f4")[:, None]
    rows = member.call("/v2/models/floor/predict", x.tolist())["rows"]
    assert [[row["value"]] for row in rows] == whole("floor", x).tolist()


@pytest.mark.parametrize("model,expected", [("embed", 1), ("embed-off", 3)])
def test_texts_run_singly_with_batching_off(member, model, expected):
    member.call("/v1/embeddings", {"model": model, "input": ["hot", "bearing", "plate"]})
    assert runs(member, model) == expected


@pytest.mark.parametrize("model", ["file-type", "orientation", "text-angle", "text-finder", "vibration-forest"])
def test_published_models_are_proven(node, model):
    """Exports of tf2onnx, Paddle2ONNX and skl2onnx."""
    assert "the graph proves" in parameters(node, model)["batching"]
