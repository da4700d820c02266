"""The same clients over HTTPS, with a certificate that the cluster's authority made, on the port of plain HTTP."""

import asyncio
import json
import ssl

import numpy as np
import pytest
import tritonclient.grpc as triton_grpc
import tritonclient.http as triton_http
from websockets.asyncio.client import connect


@pytest.fixture
def authority(cluster, nodes):
    return str(cluster.authority())


@pytest.mark.parametrize("host", ["localhost", "127.0.0.1"])
def test_tritonclient_over_grpc(cluster, authority, host):
    for port in (cluster.grpc, cluster.http):
        with triton_grpc.InferenceServerClient(f"{host}:{port}", ssl=True, root_certificates=authority) as client:
            assert client.infer("add", addends(triton_grpc)).as_numpy("sum").item() == 3.0


def test_tritonclient_over_http(cluster, authority):
    context = lambda: ssl.create_default_context(cafile=authority)
    with triton_http.InferenceServerClient(f"localhost:{cluster.http}", ssl=True, ssl_context_factory=context) as client:
        assert client.infer("add", addends(triton_http)).as_numpy("sum").item() == 3.0


def test_a_websocket(cluster, authority):
    context = ssl.create_default_context(cafile=authority)

    # The threaded client is not safe with TLS 1.3 (see `Endpoint.socket_tls`).
    async def health():
        async with connect(f"wss://localhost:{cluster.http}/rpc/ws", ssl=context) as socket:
            await socket.send(json.dumps({"jsonrpc": "2.0", "id": 1, "method": "health"}))
            return json.loads(await socket.recv())

    assert asyncio.run(asyncio.wait_for(health(), 40))["result"]["ready"] is True


def addends(module):
    inputs = []
    for name, value in (("a", 1.0), ("b", 2.0)):
        tensor = module.InferInput(name, [1], "FP32")
        tensor.set_data_from_numpy(np.array([value], np.float32))
        inputs.append(tensor)
    return inputs
