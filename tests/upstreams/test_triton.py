"""tritonserver as an upstream."""

import numpy as np
import pytest
import tritonclient.grpc as triton_grpc
import tritonclient.http as triton_http
from servers import Triton
from sites import route, upstream
from tritonclient.utils import InferenceServerException

pytestmark = pytest.mark.heavy

VALUES = {
    "BOOL": np.array([True, False, True]),
    "UINT8": np.array([0, 1, 255], np.uint8),
    "INT32": np.array([-(2**31), 0, 2**31 - 1], np.int32),
    "INT64": np.array([-(2**63), 2**53 + 1, 2**63 - 1], np.int64),
    "FP16": np.array([-1.5, 0, 65504], np.float16),
    "FP32": np.array([-0.0, 0.1, np.inf], np.float32),
    "FP64": np.array([-1.5, 0.1, 1.7e308], np.float64),
    "BYTES": np.array([b"\0weld\xff", "Mörtel".encode(), b""], np.object_),
}


@pytest.fixture(scope="module")
def triton(tmp_path_factory):
    with Triton(tmp_path_factory.mktemp("triton"), VALUES) as server:
        yield server


@pytest.fixture(autouse=True)
def routes(edge, triton):
    routes = [route("remote", "missing", "triton", model="echo"), route("absent", "missing", "triton")]
    edge.configure([upstream("triton", triton.http, "oip")], routes)


def infer(server, model, values=VALUES, module=triton_http, outputs=None):
    """The outputs by datatype, each with its NumPy type."""
    inputs = [module.InferInput(f"in_{name.lower()}", [3], name).set_data_from_numpy(array) for name, array in values.items()]
    with module.InferenceServerClient(server.http) as client:
        result = client.infer(model, inputs, outputs=outputs and [module.InferRequestedOutput(name) for name in outputs])
    arrays = {name: result.as_numpy(f"out_{name.lower()}") for name in values}
    return {name: (array.dtype, array.tolist()) for name, array in arrays.items() if array is not None}


@pytest.mark.parametrize("module", [triton_http, triton_grpc], ids=["http", "grpc"])
def test_datatypes(edge, triton, module):
    sent = {name: (array.dtype, array.tolist()) for name, array in VALUES.items()}
    assert infer(edge, "remote", module=module) == infer(triton, "echo") == sent


def test_chosen_outputs(edge):
    assert list(infer(edge, "remote", outputs=["out_bytes", "out_uint8"])) == ["UINT8", "BYTES"]


def test_its_description(edge, triton):
    with triton_http.InferenceServerClient(triton.http) as client:
        direct = client.get_model_metadata("echo")
    described = edge.wait_until(lambda: (model := edge.get("/v2/models/remote").json())["inputs"] and model)
    assert (described["inputs"], described["outputs"]) == (direct["inputs"], direct["outputs"])


def test_its_errors(edge):
    cases = [
        ("remote", VALUES | {"INT32": np.array([-1, 0, 0], np.int32)}, "5", "the spindle is stuck"),
        ("remote", {"INT32": VALUES["INT32"]}, "400", "input"),
        ("absent", VALUES, "404", "absent"),
    ]
    for model, values, status, words in cases:
        with pytest.raises(InferenceServerException, match=words) as error:
            infer(edge, model, values)
        assert error.value.status().startswith(status), error.value
    # None of them says that the server is down.
    assert infer(edge, "remote")
