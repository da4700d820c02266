"""Every protocol follows routes, names the source, and keeps a local-only request local."""

import queue
import threading
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest
import tritonclient.grpc as triton_grpc
from harness import Member, free_port
from servers import Mock
from sites import SURE, Site, addends, route, source, tensor, upstream

LOCAL_ONLY = {"X-Lineside-Local-Only": "1"}
CHAT = [{"role": "user", "content": "a"}]
ONE_TOKEN = {"num_predict": 1}
REQUESTS: dict[str, dict] = {
    "/v2/models/sum/generate": {"a": [1.0], "b": [2.0]},
    "/v2/models/writer/generate": {"text_input": "a", "max_tokens": 1},
    "/v1/completions": {"model": "writer", "prompt": "a", "max_tokens": 1},
    "/v1/chat/completions": {"model": "writer", "messages": CHAT, "max_tokens": 1},
    "/v1/embeddings": {"model": "vectors", "input": "weld"},
    "/v1/rerank": {"model": "ranks", "query": "weld", "documents": ["weld", "seam"]},
    "/api/generate": {"model": "writer", "prompt": "a", "stream": False, "options": ONE_TOKEN},
    "/api/chat": {"model": "writer", "messages": CHAT, "stream": False, "options": ONE_TOKEN},
    "/api/embed": {"model": "vectors", "input": "weld"},
    "/api/embeddings": {"model": "vectors", "prompt": "weld"},
}
MODELS = {"sum": "add", "writer": "talk", "vectors": "embed", "ranks": "reranker", "labels": "text-labels",
          "total": "accumulate"}  # fmt: skip


def is_ready(site, model):
    return site.fetch(f"/v2/models/{model}/ready")


@pytest.fixture(scope="module")
def far(tmp_path_factory):
    with Site(tmp_path_factory.mktemp("far"), "far", list(MODELS.values())) as site:
        yield site


@pytest.fixture(scope="module")
def tap(far):
    with Mock(far.http) as mock:
        yield mock


@pytest.fixture(scope="module")
def near(tmp_path_factory, tap):
    with Site(tmp_path_factory.mktemp("near"), "near", ["add"]) as site:
        site.configure([upstream("hq", tap.http)], [route(name, "missing", model=model) for name, model in MODELS.items()])
        site.wait_until(lambda: all(is_ready(site, name) for name in MODELS))
        yield site


@pytest.fixture
def nothing_leaves(near, tap):
    before = tap.inferences
    yield
    assert tap.inferences == before


@pytest.mark.parametrize("path", REQUESTS)
def test_the_response_names_its_source(near, path):
    name, reason = source(near.post(path, REQUESTS[path]))
    assert name.startswith("hq/") and reason == "missing"


@pytest.mark.parametrize("path", REQUESTS)
def test_local_only_as_a_header_and_in_the_body(near, nothing_leaves, path):
    assert near.post(path, REQUESTS[path], LOCAL_ONLY).status == 404
    assert near.post(path, REQUESTS[path] | {"local_only": True}).status == 404


def test_local_only_among_ollamas_options(near, nothing_leaves):
    assert near.post("/api/chat", REQUESTS["/api/chat"] | {"options": {"local_only": True}}).status == 404


@pytest.mark.parametrize("model", ["vectors", "labels"])
def test_a_job_for_a_text_stays_local_only(near, tap, model):
    def status(fields, headers=None):
        job = near.post("/v1/predictions", {"model": model, "input": {"text": "weld", **fields}}, headers).json()
        return near.finished(job["id"])["status"]

    before = tap.inferences
    assert [status({}, LOCAL_ONLY), status({}, {"X-Lineside-Hops": "3"}), status({"local_only": True})] == ["failed"] * 3
    assert (status({}), tap.inferences) == ("succeeded", before + 1)


def test_a_grpc_stream_of_text_names_its_source(near):
    results = queue.Queue()
    prompt = triton_grpc.InferInput("text_input", [1], "BYTES").set_data_from_numpy(np.array([b"a"], object))
    with triton_grpc.InferenceServerClient(near.http) as client:
        client.start_stream(lambda result, error: results.put(result or error))
        client.async_stream_infer("writer", [prompt], parameters={"max_tokens": 1})
        parameters = results.get(timeout=60).get_response().parameters
    assert parameters["lineside_source"].string_param == "hq/talk"


def test_a_lacking_input_and_an_unknown_output_are_rejected_here(near, nothing_leaves):
    assert near.infer("sum", {"inputs": [tensor("a", 1.0)]}).status == 400
    assert near.infer("sum", addends() | {"outputs": [{"name": "product"}]}).status == 400


def test_nothing_goes_to_a_stateful_model(near, nothing_leaves):
    for parameters in ({}, {"sequence_id": 4, "sequence_start": True}):
        response = near.infer("total", {"inputs": [tensor("x", 2.0)], "parameters": parameters})
        assert "sequences are never routed" in response.json()["error"]


def test_a_stand_in_describes_a_model_that_cannot_be_loaded(tmp_path, far):
    site = Site(tmp_path, "damaged", ["add"])
    (site.repository / "text").mkdir()
    (site.repository / "text/model.onnx").write_text("no model")
    with site:
        site.wait_until(lambda: any(model["name"] == "text" for model in site.command("models")))
        site.configure([upstream("hq", far.http)], [route("text", "missing", model="talk")])
        site.wait_until(lambda: is_ready(site, "text"))
        assert source(site.post("/v2/models/text/generate", {"text_input": "a", "max_tokens": 1}))[0] == "hq/talk"


class OnDemand(Site):
    def environment(self):
        return super().environment() | {"LINESIDE__NODE__ON_DEMAND": "true"}

    def start(self):
        Member.start(self)
        self.wait_until(lambda: is_ready(self, self.models[0]))
        return self


def test_an_upstream_that_loads_on_demand(edge, tmp_path):
    with OnDemand(tmp_path, "lazy", ["color"]) as lazy:
        edge.configure([upstream("hq", lazy.http)], [route("remote", "missing", model="color")])
        edge.wait_until(lambda: is_ready(edge, "remote"))
        assert source(edge.predict("remote", SURE)) == ("hq/color", "missing")
        edge.wait_until(lambda: (response := edge.fetch("/v2/models/remote")) and response.json()["inputs"])


def test_generations_overflow_instead_of_queueing(tmp_path, far):
    site = Site(tmp_path, "busy", ["talk"])
    (site.repository / "talk/model.toml").write_text("[generate]\ntexts_max = 1\n")

    def sources(headers=None):
        together = threading.Barrier(4)

        def write(_):
            together.wait()
            # After a capital letter the model never stops.
            return source(site.post("/v1/completions", {"model": "talk", "prompt": "A", "max_tokens": 200}, headers))

        with ThreadPoolExecutor(4) as threads:
            return set(threads.map(write, range(4)))

    with site:
        site.configure([upstream("hq", far.http)], [route("talk", "full")])
        site.wait_until(lambda: sources() == {("edge", None), ("hq/talk", "full")})
        # What no target takes waits, as it would without a route.
        assert sources(LOCAL_ONLY) == {("edge", None)}
        site.configure([upstream("hq", f"127.0.0.1:{free_port()}")], [route("talk", "full")])
        assert sources() == {("edge", None)}


def test_jobs_pause_while_the_upstream_rejects_the_key(edge, far):
    with Mock(far.http, lambda exchange: exchange.respond(401, {})) as mock:
        edge.configure([upstream("hq", mock.http)], [route("locked", "missing", model="add")])
        assert edge.infer("locked").status == 503
        jobs = [edge.infer("locked", headers={"Prefer": "respond-async"}).json()["id"] for _ in range(3)]
        # The runner has looked at them by the time that it has run a later job.
        assert edge.finished(edge.infer("add", headers={"Prefer": "respond-async"}).json()["id"])["status"] == "succeeded"
        assert mock.inferences <= len(jobs)
        # A reload that changes the upstream ends the pause.
        edge.configure([upstream("hq", far.http)], [route("locked", "missing", model="add")])
        assert [(job["status"], job["attempts"]) for job in map(edge.finished, jobs)] == [("succeeded", 1)] * 3
