"""What must not leave the cluster does not: requests that forbid it, invalid ones, sequences, and keys."""

import numpy as np
import pytest
import tritonclient.grpc as triton_grpc
from servers import Mock
from sites import UNSURE, Site, addends, route, source, tensor, total, upstream
from tritonclient.utils import InferenceServerException

LOCAL_ONLY = {"X-Lineside-Local-Only": "1"}


@pytest.fixture
def nothing_leaves(edge, hq, to_hq):
    """Routes for every reason, none of which may fire."""
    reasons = "missing full failed"
    to_hq(route("add-fails", reasons, model="add"), route("remote", reasons, model="add"), route("accumulate", reasons),
          route("remote-total", reasons, model="accumulate"), route("color", reasons + " unsure"),
          route("talk-short", reasons + " context", model="talk"))  # fmt: skip
    before = hq.received()
    yield
    assert hq.received() == before
    # The routes work, and the count would have shown a request.
    assert (total(edge.infer("add-fails")), hq.received()) == (5, before + 1)


@pytest.mark.parametrize("means", ["header", "key", "hops"])
def test_a_local_only_request(edge, nothing_leaves, means):
    headers = LOCAL_ONLY if means == "header" else {"X-Lineside-Hops": "3"}
    if means == "key":
        # A header cannot allow what the key forbids.
        headers = {"X-Api-Key": edge.key("confined", "--local-only"), "X-Lineside-Local-Only": "0"}
    assert edge.infer("add-fails", headers=headers).json()["code"] == "INFERENCE_FAILED"
    assert edge.infer("remote", headers=headers).status >= 400
    assert source(edge.predict("color", UNSURE, headers)) == ("edge", "unsure")
    assert edge.post("/v1/completions", {"model": "talk-short", "prompt": "a" * 100}, headers).status == 400
    call = {"jsonrpc": "2.0", "id": 1, "method": "infer", "params": {"model": "add-fails", **addends()}}
    assert edge.post("/rpc", call, headers).json()["error"]["data"]["name"] == "INFERENCE_FAILED"
    inputs = [triton_grpc.InferInput(name, [1], "FP32").set_data_from_numpy(np.array([2], "f4")) for name in "ab"]
    with triton_grpc.InferenceServerClient(edge.http) as client, pytest.raises(InferenceServerException, match="failed on"):
        client.infer("add-fails", inputs, headers={name.lower(): value for name, value in headers.items()})


def test_a_local_only_job(edge, nothing_leaves):
    job = edge.infer("add-fails", headers={**LOCAL_ONLY, "Prefer": "respond-async"}).json()
    assert edge.finished(job["id"])["status"] == "failed"


def test_the_parameter_local_only(edge, nothing_leaves):
    assert edge.infer("add-fails", addends(local_only=True)).json()["code"] == "INFERENCE_FAILED"


def test_an_invalid_request(edge, nothing_leaves):
    assert edge.infer("add-fails", {"inputs": [tensor("a", 1.0)]}).status == 400
    assert edge.infer("add-fails", {"inputs": [tensor("a", 1, "INT64"), tensor("b", 1.0)]}).status == 400
    assert edge.post("/v2/models/remote/infer", b"{").status == 400
    assert edge.predict("color", UNSURE[:60]).status == 400


def test_a_sequence(edge, nothing_leaves):
    step = lambda **parameters: {"inputs": [tensor("x", 2.0)], "parameters": {"sequence_id": "line-4", **parameters}}
    assert edge.infer("accumulate", step()).status == 400
    assert edge.infer("remote-total", step(sequence_start=True)).status >= 400


def test_a_request_for_a_version_of_a_local_model(edge, nothing_leaves):
    assert edge.post("/v2/models/add-fails/versions/1/infer", addends()).json()["code"] == "INFERENCE_FAILED"


def test_a_model_without_a_route(edge, nothing_leaves):
    assert edge.post("/v1/embeddings", {"model": "embed", "input": "weld"}).status == 404


def test_the_upstream_gets_its_own_key_and_never_the_callers(edge, hq):
    key = edge.key("caller")
    with Mock(hq.http) as tap:
        routes = [route("remote", "missing", model="add"), route("writer", "missing", model="talk")]
        edge.configure([upstream("hq", tap.http, key_file=edge.secret("hq.key", hq.api_key))], routes)
        for headers in ({"X-Api-Key": key}, {"Authorization": f"Bearer {key}"}):
            headers |= {"Cookie": f"key={key}"}
            assert total(edge.infer("remote", headers=headers)) == 5
            assert edge.post("/v1/completions", {"model": "writer", "prompt": "a", "max_tokens": 1}, headers).status == 200
    assert tap.inferences == 4
    assert {headers["Authorization"] for headers, _ in tap.requests} == {f"Bearer {hq.api_key}"}
    assert not any(key in f"{headers}{body!r}" for headers, body in tap.requests)


@pytest.mark.parametrize("status", [400, 401, 500])
def test_the_upstreams_key_appears_nowhere(edge, hq, status):
    # As OpenAI does, the upstream quotes the key in its error.
    quote = lambda exchange: exchange.respond(status, {"error": f"rejected {exchange.headers['Authorization']}"})
    with Mock(hq.http, quote) as mock:
        upstreams = [upstream("hq", mock.http, key_file=edge.secret("hq.key", hq.api_key))]
        edge.configure(upstreams, [route("remote", "missing", model="add")])
        seen = [edge.infer("remote"), edge.get("/metrics")]
        assert mock.inferences == 1 and seen[0].status >= 400
        seen += [edge.result(method) for method in ("upstreams.list", "requests.list", "cluster.status")]
        seen += [edge.run("status"), edge.run("upstreams"), edge.run("upstreams", "--check")]
        seen += [shown := edge.run("config", "show", "--config", edge.settings_file), edge.log_file.read_text()]
    assert "hq.key" in shown.stdout
    assert [text for text in map(str, seen) if hq.api_key[-20:] in text] == []


@pytest.mark.parametrize(("model", "status"), [("add-fails", 500), ("nowhere", 404)])
def test_two_sites_that_name_each_other(edge, tmp_path, model, status):
    with Site(tmp_path, "other", ["add-fails"]) as other, Mock(other.http) as there, Mock(edge.http) as back:
        for site, tap in ((edge, there), (other, back)):
            site.configure([upstream("hq", tap.http)], [route("add-fails", "failed"), route("nowhere", "missing")])
        response = edge.infer(model)
        assert (response.status, there.inferences, back.inferences) == (status, 2, 1), response
        # Nor do they ask each other for descriptions in circles.
        assert len(there.requests) < 50
