"""MLServer as an upstream: the Open Inference Protocol without its binary extension."""

import numpy as np
import pytest
import tritonclient.http as triton_http
from servers import MlServer
from sites import route, upstream

pytestmark = pytest.mark.heavy

VALUES = {
    "BOOL": np.array([True, False, True]),
    "INT64": np.array([-(2**63), 2**53 + 1, 2**63 - 1], np.int64),
    "FP32": np.array([-1.5, 0.1, 3e38], np.float32),
    "BYTES": np.array([b"weld", "Mörtel".encode(), b""], np.object_),
}


@pytest.fixture(scope="module")
def mlserver(tmp_path_factory):
    with MlServer(tmp_path_factory.mktemp("mlserver"), VALUES) as server:
        yield server


def test_binary_tensors_reach_it_as_json(edge, mlserver):
    edge.configure([upstream("ml", mlserver.http, "oip")], [route("remote", "missing", "ml", model="echo")])
    inputs = [triton_http.InferInput(name, [3], name).set_data_from_numpy(array) for name, array in VALUES.items()]
    with triton_http.InferenceServerClient(edge.http) as client:
        result = client.infer("remote", inputs)
    assert {name: result.as_numpy(name).tolist() for name in VALUES} == {name: array.tolist() for name, array in VALUES.items()}
    checked = edge.run("upstreams", "--check")
    assert checked.returncode == 0, checked.stdout


def test_the_check_fails_for_a_model_that_it_lacks(edge, mlserver):
    edge.configure([upstream("ml", mlserver.http, "oip")], [route("absent", "missing", "ml")])
    assert edge.run("upstreams", "--check").returncode != 0
