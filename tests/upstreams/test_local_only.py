"""`local_only` holds on every route and method that can leave, wherever its caller wrote it."""

import base64
import json

import numpy as np
import pytest
import tritonclient.grpc as triton_grpc
from servers import Mock
from sites import SURE, addends, client_of, route, upstream
from tritonclient.utils import InferenceServerException

CHAT = {"model": "writer", "messages": [{"role": "user", "content": "a"}], "max_tokens": 1}
PROMPT = {"text_input": "a", "max_tokens": 1}
TEXT = {"model": "vectors", "input": "weld"}
RANKING = {"model": "ranker", "query": "weld", "documents": ["seam"]}
JOB = {"model": "sums", "input": {"a": [1], "b": [2]}}
OLLAMA = {"model": "writer", "stream": False, "options": {"num_predict": 1}}
# By the path in the OpenAPI document: the model in it, and a request that leaves without the mark.
ROUTES = {
    "/v2/models/{model}/infer": ("sums", addends()),
    "/v2/models/{model}/generate": ("writer", PROMPT),
    "/v2/models/{model}/generate_stream": ("writer", PROMPT),
    "/v2/models/{model}/predict": ("labels", {"text": "weld"}),
    "/v1/chat/completions": (None, CHAT),
    "/v1/completions": (None, {"model": "writer", "prompt": "a", "max_tokens": 1}),
    "/v1/responses": (None, {"model": "writer", "input": "a", "max_output_tokens": 16}),
    "/v1/embeddings": (None, TEXT),
    "/v1/rerank": (None, RANKING),
    "/v2/rerank": (None, RANKING),
    "/rerank": (None, RANKING),
    "/api/chat": (None, OLLAMA | {"messages": CHAT["messages"]}),
    "/api/generate": (None, OLLAMA | {"prompt": "a"}),
    "/api/embed": (None, TEXT),
    "/api/embeddings": (None, {"model": "vectors", "prompt": "weld"}),
    "/v1/predictions": (None, JOB),
    "/v1/models/{owner}/{model}/predictions": ("sums", {"input": JOB["input"]}),
}
METHODS = {
    "infer": {"model": "sums", **addends()},
    "generate_text": CHAT,
    "predict": {"model": "colors", "image": base64.b64encode(SURE).decode()},
    "embed": TEXT,
    "rerank": RANKING,
    "jobs.submit": JOB,
}
TARGETS = {"sums": "add", "writer": "talk", "vectors": "embed", "labels": "text-labels", "ranker": "reranker", "colors": "color"}


@pytest.fixture
def tap(edge, hq):
    with Mock(hq.http) as tap:
        routes = [route(name, "missing", model=model) for name, model in TARGETS.items()]
        edge.configure([upstream("hq", tap.http, key_file=edge.secret("hq.key", hq.api_key))], routes)
        for name in TARGETS:
            edge.wait_until(lambda name=name: edge.get(f"/v2/models/{name}").json()["inputs"])
        yield tap


def marked(document):
    """A copy of a JSON object for each place of the mark: at its top, in `parameters`, and in each object that it has."""
    yield document | {"local_only": True}
    for name in {"parameters"} | {name for name, value in document.items() if isinstance(value, dict)}:
        yield document | {name: document.get(name, {}) | {"local_only": True}}


def leaves(edge, tap, path, body, headers=None):
    sent = lambda: sum(bool(body) for _, body in tap.requests)
    before = sent()
    response = edge.post(path, body, headers)
    # A job has left, or not, when it has ended.
    document = response.json() if response.body.startswith(b"{") else {}
    job = document.get("result", document)
    if "urls" in job:
        edge.finished(job["id"])
    return sent() > before


def test_the_tables_have_all_that_runs_a_model(edge):
    operations = {path: item["post"] for path, item in edge.get("/openapi.json").json()["paths"].items() if "post" in item}
    runs_model = {path for path, operation in operations.items() if "/Prefer" in json.dumps(operation.get("parameters"))}
    # A request for a version never leaves.
    assert {path for path in runs_model if "/versions/" not in path} == ROUTES.keys()
    methods = edge.result("rpc.discover")["methods"]
    takes = lambda method, name: any(param["name"] == name for param in method["params"])
    of_keys = {"keys.create", "keys.update"}
    assert {method["name"] for method in methods if takes(method, "local_only")} - of_keys <= METHODS.keys()


@pytest.mark.parametrize("template", ROUTES)
def test_a_route(edge, tap, template):
    model, body = ROUTES[template]
    path = template.format(model=model, owner="plant")
    assert leaves(edge, tap, path, body)
    ways: list = [(path, one, None) for one in marked(body)]
    ways += [(f"{path}?local_only=1", body, None), (path, body, {"X-Lineside-Local-Only": "1"})]
    if "predictions" not in path and "stream" not in path:
        ways.append((path, body | {"local_only": True}, {"Prefer": "respond-async"}))
        ways += [("/v1/predictions", one, None) for one in marked({"url": path, "body": body})]
        ways.append(("/v1/predictions", {"url": f"{path}?local_only=true", "body": body}, None))
    assert [way for way in ways if leaves(edge, tap, *way)] == []


@pytest.mark.parametrize("mark", [None, "body", "header"])
def test_a_later_turn_inherits_the_mark(edge, tap, mark):
    def first(path, body):
        body = body | {"model": "talk-short", "local_only": mark == "body"}
        response = edge.post(path, body, {"X-Lineside-Local-Only": str(int(mark == "header"))})
        assert response.status == 200, response
        return response.json()

    def turns(response):
        items = [{"id": response["output"][0]["id"]}, {"role": "user", "content": "a"}]
        return [{"previous_response_id": response["id"]}, {"input": items}]

    # The edge answers the first two turns, of which only the first has the mark. The third is for the upstream's model.
    ask = {"input": "a", "max_output_tokens": 1}
    for turn in turns(first("/v1/responses", ask)):
        second = edge.call("/v1/responses", ask | turn | {"model": "talk-short"})
        for third in turns(second):
            assert leaves(edge, tap, "/v1/responses", ask | third | {"model": "writer"}) == (mark is None)
    ask = OLLAMA | {"prompt": "a"}
    second = edge.call("/api/generate", ask | {"model": "talk-short", "context": first("/api/generate", ask)["context"]})
    assert leaves(edge, tap, "/api/generate", ask | {"context": second["context"]}) == (mark is None)


@pytest.mark.parametrize("method", METHODS)
def test_a_method(edge, tap, method):
    call = {"jsonrpc": "2.0", "id": 1, "method": method, "params": METHODS[method]}
    assert leaves(edge, tap, "/rpc", call)
    ways = [("/rpc", call | {"params": params}) for params in marked(METHODS[method])]
    ways += [("/rpc", call | {"local_only": True}), ("/rpc?local_only=1", call)]
    assert [way for way in ways if leaves(edge, tap, *way)] == []


@pytest.mark.parametrize("mark", [{"parameters": {"local_only": True}}, {"headers": {"local_only": "1"}}])
def test_grpc(edge, tap, mark):
    inputs = [triton_grpc.InferInput(name, [1], "FP32").set_data_from_numpy(np.array([2], "f4")) for name in "ab"]
    with triton_grpc.InferenceServerClient(edge.http) as client:
        client.infer("sums", inputs)
        with pytest.raises(InferenceServerException):
            client.infer("sums", inputs, **mark)
    assert tap.inferences == 1


def test_an_image(edge, tap):
    assert leaves(edge, tap, "/v2/models/colors/predict", SURE)
    assert not leaves(edge, tap, "/v2/models/colors/predict?local_only=1", SURE)


def test_a_retry_cannot_add_the_mark(edge, tap):
    for mark, status in [({}, 400), ({"local_only": True}, 200)]:
        job = edge.post("/v1/predictions", JOB | mark | {"scheduled_at": "2099-01-01T00:00:00Z"}).json()
        assert edge.post(f"/v1/predictions/{job['id']}/cancel", {}).status == 200
        assert edge.post(f"/v1/predictions/{job['id']}/retry?local_only=1", {}).status == status


def test_a_batch(edge, tap):
    line = {"custom_id": "1", "method": "POST", "url": "/v1/embeddings", "body": TEXT}

    def sent(line, **extra):
        before = tap.inferences
        with client_of(edge) as client:
            file = client.files.create(file=("lines.jsonl", json.dumps(line).encode()), purpose="batch")
            batch = client.batches.create(input_file_id=file.id, endpoint=line["url"], completion_window="24h", extra_body=extra)
            edge.wait_until(lambda: client.batches.retrieve(batch.id).status in ("completed", "failed"))
        return tap.inferences - before

    assert [sent(line), sent(line, local_only=True), *map(sent, marked(line))] == [1, 0, 0, 0, 0]
