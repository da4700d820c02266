"""Models are listed, and lists and arrays are converted to their datatypes."""

import os
import uuid

import lineside_client as lineside
import numpy as np
import pytest
from fake import forward, reject, respond
from harness import BINARY, Member, copy_models
from lineside_client import Tensor, TensorSpec
from lineside_client._convert import to_tensors

DTYPES = {"BOOL": "?", "FP16": "f2", "FP32": "f4", "FP64": "f8"} | {
    f"{name}{8 * size}": f"{kind}{size}" for name, kind in [("INT", "i"), ("UINT", "u")] for size in (1, 2, 4, 8)
}


def convert(values, datatype):
    return to_tensors({"x": values}, {"x": datatype})["x"]


def add(client, values, **options):
    return client.infer("add", {"a": values, "b": values}, **options)["sum"].tolist()


def methods(gateway):
    return " ".join(request.command for request in gateway.requests)


def metadata(datatype):
    inputs = [{"name": name, "datatype": datatype, "shape": [-1]} for name in "ab"]
    return respond(200, {"name": "add", "versions": ["1"], "inputs": inputs, "outputs": []})


def test_models_are_listed_and_described(client, press):
    assert "add" in client.list_models() == press.fetch("/v2/models").json()["models"]
    model, vector = client.get_model("add", version=1), TensorSpec("FP32", (-1,))
    assert (model.name, model.versions, model.inputs, model.outputs) == ("add", ["1"], dict(a=vector, b=vector), dict(sum=vector))
    for call in (lambda: client.get_model("nope"), lambda: client.infer("nope", {"a": [1]})):
        with pytest.raises(lineside.NotFound):
            call()


class Frame:
    """What matters of pandas' DataFrame and Series."""

    astype = None

    def to_numpy(self):
        return np.array([1.0, 2.0])


def test_a_data_frame_is_sent_as_its_array(client):
    assert add(client, Frame()) == [2, 4]


def test_lists_reach_every_datatype(client):
    inputs = {name: ["é"] if spec.datatype == "BYTES" else [0, 1] for name, spec in client.get_model("echo").inputs.items()}
    outputs = {name: tensor.tolist() for name, tensor in client.infer("echo", inputs).outputs.items()}
    assert outputs.pop("out_bytes") == ["é".encode()] and list(outputs.values()) == [[0, 1]] * 12
    [output] = client.infer("echo-bf16", {"in_bf16": np.array([1, -2.5])}).outputs.values()
    assert output.tolist() == [1, -2.5]


@pytest.mark.parametrize(
    ("values", "first"),
    [
        ([1, 2], "GET POST"),
        (np.array([1.0, 2]), "GET POST"),
        (np.array([1, 2]), "POST GET POST"),
        (np.array([1, 2], np.float32), "POST"),
    ],
)
def test_a_later_call_costs_one_request(connect, fake, press, values, first):
    gateway = fake(forward(press))
    client = connect(gateway.url, discover=False)
    assert [add(client, values), add(client, values)] == [[2, 4]] * 2
    assert methods(gateway) == f"{first} POST"


def test_a_sequence_s_step_is_converted_and_runs_once(client):
    step = lambda x, **flags: client.infer("accumulate", {"x": x}, parameters={"sequence_id": 8, **flags})["total"].tolist()
    assert step(np.array([2], np.float32), sequence_start=True) == [2]
    assert [step(np.array([3])), step([4], sequence_end=True)] == [[5], [9]]


@pytest.mark.parametrize(("value", "expected"), [(1, "GET POST GET POST POST"), (300, "GET GET POST POST")])
def test_changed_datatypes_are_looked_up_again(connect, fake, press, value, expected):
    gateway = fake(metadata("INT8"), forward(press))
    client = connect(gateway.url, discover=False)
    if value == 300:
        with pytest.raises(ValueError, match="'a': 300 does not fit INT8"):
            add(client, [value])
    assert [add(client, [value]), add(client, [value])] == [[2 * value]] * 2
    assert methods(gateway) == expected


def test_only_a_request_with_other_datatypes_is_resent(connect, fake, press):
    gateway = fake(forward(press))
    client = connect(gateway.url, discover=False)
    for values in (Tensor.from_list([1], "FP64"), [[1]]):
        with pytest.raises(lineside.InvalidRequest):
            add(client, values)
    assert methods(gateway) == "POST GET POST GET"
    with pytest.raises(ValueError, match="'c': the model has only 'a', 'b'"):
        client.infer("add", {"c": [1]})


def test_an_array_is_sent_although_the_lookup_fails(connect, fake, press):
    gateway = fake(reject(500, "INTERNAL", retryable=False), forward(press))
    assert add(connect(gateway.url, discover=False), np.array([1.0])) == [2]
    assert methods(gateway) == "GET POST GET POST"


def test_a_list_loads_a_model_on_demand(tmp_path):
    models, settings = copy_models(tmp_path / "models", ["add"]), {"LINESIDE__NODE__ON_DEMAND": "true"}
    member = Member(tmp_path, models=models, settings=settings, binary=os.environ.get("BINARY") or BINARY)
    with member, lineside.Client(f"http://{member.start().http}", timeout=30) as client:
        member.wait_until(client.list_models)
        assert add(client, [1]) == [2]


def test_a_key_that_may_only_infer_sends_arrays_as_they_are(connect, fake, press, create_key):
    gateway = fake(forward(press))
    client = connect(gateway.url, discover=False, api_key=create_key(f"only-infer-{uuid.uuid4().hex}", "--method", "infer"))
    assert add(client, np.array([1], np.float32)) == [2]
    with pytest.raises(lineside.InvalidRequest, match="FP64 was sent"):
        add(client, np.array([1.0]))
    with pytest.raises(TypeError, match="from_list"):
        add(client, [1])
    assert methods(gateway) == "POST GET POST"


@pytest.mark.parametrize("form", [list, np.array])
def test_a_value_that_would_change_is_rejected(form):
    out_of_range: dict[str, list[float]] = {
        "BOOL": [2, -1, 0.5, np.nan],
        "UINT8": [256, -1, 0.5],
        "INT8": [128, -129],
        "INT32": [2**31, 2.0**31, 0.5, np.nan, np.inf],
        "INT64": [2**63, 2.0**63, -np.inf, 2**70],
        "UINT64": [-1, 2**64, 2.0**64],
        "FP16": [65520, -1e5],
        "BF16": [3.4e38, 1e39],
        "FP32": [1e39, -1e39, 10**400],
    }
    for datatype, values in out_of_range.items():
        for value in values:
            with pytest.raises(ValueError, match=f"the input 'x': .* does not fit {datatype}"):
                convert(form([0, value, 1]), datatype)
    with pytest.raises(ValueError, match="does not fit"):
        convert(form([np.nan, np.inf, 1e39]), "FP32")
    for others, datatype in [(["1"], "FP32"), ([None], "BOOL"), ([1j], "FP64"), ([1], "BYTES")]:
        with pytest.raises(TypeError, match="the input 'x'"):
            convert(form(others), datatype)


@pytest.mark.parametrize("form", [list, np.array])
def test_values_that_fit_are_converted_as_numpy_does(form):
    for datatype, dtype in DTYPES.items():
        cases = [[], [[0.0, 1.0]], [True, False], [np.int8(1)], [np.zeros(2), np.ones(2)]]
        if dtype[0] in "iu":
            cases += [[np.iinfo(dtype).min], [np.iinfo(dtype).max]]
        if dtype[0] == "f":
            cases += [[0.1, 1e-60, np.nan, -np.inf, float(np.finfo(dtype).max)]]
        for values in cases:
            assert convert(form(values), datatype) == Tensor.from_numpy(np.array(values, dtype)), (datatype, values)
    # Halfway cases go to the even neighbour.
    assert convert(form([257, 259, -np.inf]), "BF16").tolist() == [256, 260, -np.inf]
    assert np.isnan(convert(form([np.nan]), "BF16").numpy()).all()
