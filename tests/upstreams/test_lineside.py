"""A second cluster answers what the edge cannot, as it answers when it is asked directly."""

import json
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest
import tritonclient.grpc as triton_grpc
import tritonclient.http as triton_http
from harness import ROOT, free_port
from sites import SURE, TOOL, Site, addends, client_of, route, source, target, tensor, total, upstream

QUESTION = {"messages": [{"role": "user", "content": "abc"}], "max_tokens": 12, "temperature": 0}


def test_the_edge_answers_first(edge, hq, to_hq):
    unrouted = edge.infer("add")
    to_hq(route("add", "missing full failed"))
    before, response = hq.received(), edge.infer("add")
    assert (total(response), source(response), hq.received()) == (5, ("edge", None), before)
    assert source(unrouted) == (None, None) and "parameters" not in unrouted.json()


@pytest.mark.parametrize("protocol", ["lineside", "oip"])
def test_a_missing_model(edge, hq, to_hq, protocol):
    to_hq(route("remote", "missing", model="add"), protocol=protocol)
    body = addends(0.1, 0.2) | {"id": "part-7"}
    response = edge.infer("remote", body)
    assert source(response) == ("hq/add", "missing")
    assert response.json() == hq.infer("add", body).json() | {
        "model_name": "remote",
        "parameters": {"lineside_source": "hq/add", "lineside_reason": "missing"},
    }


def test_a_failed_model(edge, to_hq):
    to_hq(route("add-fails", "failed", model="add"))
    assert source(edge.infer("add-fails", addends(0.5, 0.5))) == ("edge", None)
    response = edge.infer("add-fails")
    assert (total(response), source(response)) == (5, ("hq/add", "failed"))


def test_a_reason_that_the_route_does_not_name_stays_an_error(edge, hq, to_hq):
    to_hq(route("add-fails", "missing full", model="add"))
    before = hq.received()
    assert (edge.infer("add-fails").json()["code"], hq.received()) == ("INFERENCE_FAILED", before)


def test_a_full_model_overflows_and_nothing_runs_twice(edge, hq, to_hq):
    to_hq(route("slow-add", "full"))

    def slow(number, rounds):
        body = addends(float(number))
        body["inputs"].append(tensor("rounds", rounds, "INT64"))
        return edge.infer("slow-add", body, {"X-Request-Timeout-Ms": "60000"})

    runs = lambda: edge.get("/v2/models/slow-add/stats").json()["model_stats"][0]["execution_count"]
    runs_before, received_before = runs(), hq.received()
    responses = []

    def overflows():
        # One runs, one waits, and the others overflow, unless this machine is too busy to send them together.
        with ThreadPoolExecutor(4) as threads:
            responses.extend(batch := list(threads.map(slow, range(4), [3000] * 4)))
        assert [total(response) for response in batch] == [3, 4, 5, 6]
        return ("hq/slow-add", "full") in map(source, batch)

    edge.wait_until(overflows)
    local = [source(response) for response in responses].count(("edge", None))
    assert local and (runs() - runs_before, hq.received() - received_before) == (local, len(responses) - local)


def test_targets_are_tried_in_order(edge, hq):
    upstreams = [upstream("stopped", f"127.0.0.1:{free_port()}"), hq.upstream_of(edge)]
    targets = [target("missing", "stopped"), target("missing", model="nowhere"), target("missing", model="add")]
    edge.configure(upstreams, [("remote", [*targets, target("missing", None, model="add")])])
    assert source(edge.infer("remote"))[0] == "hq/add"


def test_one_stopped_url_of_two_fails_no_request(edge, hq, to_hq):
    to_hq(route("remote", "missing", model="add"), urls=[f"https://127.0.0.1:{free_port()}", f"https://{hq.http}"])
    assert [total(edge.infer("remote")) for _ in range(10)] == [5] * 10


@pytest.mark.parametrize("module", [triton_http, triton_grpc], ids=["http", "grpc"])
def test_tritonclient(edge, to_hq, module):
    to_hq(route("remote", "missing", model="add"))
    # 602 KB in all.
    a, b = np.random.default_rng(1).random((2, 75_264), np.float32)
    inputs = [module.InferInput(name, [len(a)], "FP32").set_data_from_numpy(array) for name, array in [("a", a), ("b", b)]]
    with module.InferenceServerClient(edge.http) as client:
        result = client.infer("remote", inputs)
        assert client.is_model_ready("remote")
    assert result.as_numpy("sum").tobytes() == (a + b).tobytes()
    if module is triton_grpc:
        assert result.get_response().parameters["lineside_source"].string_param == "hq/add"
    else:
        assert result.get_response()["parameters"]["lineside_source"] == "hq/add"


def test_json_rpc(edge, to_hq):
    to_hq(route("remote", "missing", model="add"))
    result = edge.result("infer", model="remote", **addends())
    assert result["outputs"][0]["data"] == [5]
    assert result["parameters"] == {"lineside_source": "hq/add", "lineside_reason": "missing"}


@pytest.mark.parametrize(("model", "body"), [("color", SURE), ("text-labels", {"texts": ["a", "weld"]})], ids=["image", "text"])
def test_predictions(edge, hq, to_hq, model, body):
    to_hq(route("remote", "missing", model=model))
    direct = hq.call(f"/v2/models/{model}/predict?top_k=2", body)
    marks = {"model_name": "remote", "source": f"hq/{model}", "reason": "missing"}
    assert edge.call("/v2/models/remote/predict?top_k=2", body) == direct | marks


@pytest.mark.parametrize("protocol", ["lineside", "openai"])
def test_embeddings(edge, hq, to_hq, protocol):
    to_hq(route("remote", "missing", model="embed"), protocol=protocol)
    texts = ["a scratch on the surface", "bearing"]
    direct = client_of(hq, hq.api_key).embeddings.create(model="embed", input=texts)
    raw = client_of(edge).embeddings.with_raw_response.create(model="remote", input=texts)
    routed = raw.parse()
    assert (routed.model, routed.data, routed.usage) == ("remote", direct.data, direct.usage)
    assert raw.headers["x-lineside-source"] == "hq/embed"


def test_an_upstream_truncates_a_long_text_where_a_node_would(edge, to_hq):
    to_hq(route("remote", "missing", model="embed"), protocol="lineside")
    body = {"model": "remote", "input": "bearing " * 2000}
    requests = [("/v1/embeddings", body), ("/v1/embeddings", body | {"truncate": True}), ("/api/embed", body)]
    assert [edge.post(*request).status for request in requests] == [400, 200, 200]


@pytest.mark.parametrize("protocol", ["lineside", "openai"])
def test_generations(edge, hq, to_hq, protocol):
    to_hq(route("remote", "missing", model="talk"), protocol=protocol)
    ours, theirs = client_of(edge), client_of(hq, hq.api_key)
    direct = theirs.chat.completions.create(model="talk", **QUESTION)
    raw = ours.chat.completions.with_raw_response.create(model="remote", **QUESTION)
    routed = raw.parse()
    assert (routed.model, routed.choices, routed.usage.total_tokens) == ("remote", direct.choices, direct.usage.total_tokens)
    assert (raw.headers["x-lineside-source"], raw.headers["x-lineside-reason"]) == ("hq/talk", "missing")

    chunks = list(ours.chat.completions.create(model="remote", stream=True, **QUESTION))
    assert "".join(chunk.choices[0].delta.content or "" for chunk in chunks) == direct.choices[0].message.content
    assert ours.completions.create(model="remote", prompt="abc", max_tokens=9, stop=["g"]).choices[0].text == "def"
    assert edge.result("generate_text", model="remote", prompt="abc", max_tokens=3)["text"] == "def"


def test_tool_calls(edge, to_hq):
    to_hq(route("remote", "missing", model="talk-tools"), protocol="openai")
    options = {"model": "remote", "messages": QUESTION["messages"], "tools": [TOOL], "tool_choice": "required"}
    completions = client_of(edge).chat.completions
    with completions.stream(**options) as stream:
        streamed = stream.get_final_completion()
    for choice in (completions.create(**options).choices[0], streamed.choices[0]):
        [call] = choice.message.tool_calls
        assert (choice.finish_reason, call.function.name) == ("tool_calls", "look")
        assert json.loads(call.function.arguments) == {"part": "weld"}


def test_a_prompt_beyond_the_context(edge, to_hq):
    to_hq(route("talk-short", "context", model="talk"))
    complete = lambda prompt: edge.post("/v1/completions", {"model": "talk-short", "prompt": prompt, "max_tokens": 3})
    assert source(complete("abc")) == ("edge", None)
    response = complete("abc" * 100)
    assert (source(response), response.json()["choices"][0]["text"]) == (("hq/talk", "context"), "def")
    # Too long for both: the caller's error, not the upstream's.
    assert complete("abc" * 2000).status == 400


def test_commands_on_the_members_machine_use_routes(edge, to_hq):
    to_hq(route("remote", "missing", model="color"), route("remote-talk", "missing", model="talk"))
    edge.wait_until(lambda: edge.fetch("/v2/models/remote/ready"))
    result = edge.command("infer", "remote", ROOT / "models/samples/color/red.png")
    assert (result["labels"][0]["label"], result["source"], result["reason"]) == ("red", "hq/color", "missing")
    assert edge.command("run", "remote-talk", "abc", "--raw", "--max-tokens", "3")["text"] == "def"
    assert "tasks: generate" in edge.run("models", "remote-talk").stdout


def test_model_lists(edge, hq, to_hq):
    to_hq(route("remote", "missing", model="add"))
    direct = hq.fetch("/v2/models/add", headers={"X-Api-Key": hq.api_key}).json()
    described = edge.wait_until(lambda: (model := edge.get("/v2/models/remote").json())["inputs"] and model)
    assert (described["name"], described["inputs"], described["outputs"]) == ("remote", direct["inputs"], direct["outputs"])
    assert edge.fetch("/v2/models/remote/ready")
    assert "remote" in [model.id for model in client_of(edge).models.list()]
    assert b'"remote"' in edge.get("/v2/models").body
    for models in (edge.call("/v2/repository/index", {}), edge.result("models.list")["models"], edge.command("models")):
        assert ("remote", "READY") in [(model["name"], model["state"]) for model in models]


def test_a_first_burst_leaves_the_queue_in_time_for_the_upstream(tmp_path, hq):
    """The node has not yet learnt how slow the model is, so it queues all the requests."""
    body = addends()
    body["inputs"].append(tensor("rounds", 10**9, "INT64"))
    with Site(tmp_path, "line", ["slow-add-queued"]) as site, ThreadPoolExecutor(6) as pool:
        site.configure([hq.upstream_of(site)], [route("slow-add-queued", "full", model="slow-add")])
        # These keep the session and the head of the queue until the site is killed.
        for _ in range(2):
            pool.submit(site.infer, "slow-add-queued", body, {"X-Request-Timeout-Ms": "60000"})
        site.wait_until(lambda: site.result("upstreams.list")["routes"][0]["requests"] == 2)
        body = addends()
        body["inputs"].append(tensor("rounds", 1, "INT64"))
        response = site.infer("slow-add-queued", body, {"X-Request-Timeout-Ms": "8000"})
        site.kill()
        assert source(response) == ("hq/slow-add", "full")
