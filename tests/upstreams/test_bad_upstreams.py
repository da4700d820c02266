"""Whatever an upstream sends, the caller gets a clear error or the edge's answer in time, and local models keep answering."""

import json
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from harness import certificate
from servers import Mock
from sites import UNSURE, route, source, target, total, upstream

DEADLINE_S = 3
DEADLINE = {"X-Request-Timeout-Ms": str(int(DEADLINE_S * 1000))}
# What a loaded machine may add. The gateway's own deadline, which a wrong one would wait for, is 60 s.
SLACK_S = 5
PROMPT = {"model": "writer", "prompt": "abc", "max_tokens": 5}
EVENTS = {"Content-Type": "text/event-stream"}
TOKEN = b'data: {"choices": [{"index": 0, "text": "mock", "finish_reason": null}]}\n\n'
ERROR = b'data: {"error": {"message": "the GPU fell off the bus", "type": "server_error"}}\n\n'


def silent(exchange):
    exchange.server.closing.wait()


def slow(exchange):
    exchange.begin(200, {"Content-Length": 100_000})
    exchange.repeat(b" ", 0.05)


def huge(exchange):
    exchange.begin(200, {"Content-Length": 1 << 40})
    silent(exchange)


def endless(exchange):
    exchange.begin(200, {})
    exchange.repeat(b"a" * (1 << 20))


def truncated(exchange):
    exchange.begin(200, {"Content-Length": 1000})
    exchange.wfile.write(b'{"outputs": [')


def responds(*response):
    return lambda exchange: exchange.respond(*response)


def streams(*events, then=lambda exchange: None):
    def misbehave(exchange):
        exchange.begin(200, EVENTS)
        exchange.wfile.write(b"".join(events))
        then(exchange)

    return misbehave


# With the statuses that the caller may get.
MISBEHAVIOURS = {
    "silent": (silent, {504}),
    "slow": (slow, {504}),
    "429": (responds(429, {"error": "slow down"}, {"Retry-After": 7}), {503}),
    "401": (responds(401, {"error": "who are you"}), {502, 503}),
    "html": (responds(200, b"<html><body>Sign in to the guest network</body></html>", {"content-type": "text/html"}), {502}),
    "html-502": (responds(502, b"<html><body>Bad Gateway</body></html>", {"content-type": "text/html"}), {502, 503}),
    "huge": (huge, {502, 504}),
    "endless": (endless, {502, 504}),
    "truncated": (truncated, {502}),
    "hang-up": (lambda exchange: None, {502, 503}),
}
REQUESTS = {
    "tensors": ("oip", lambda edge: edge.infer("remote", headers=DEADLINE)),
    "generation": ("openai", lambda edge: edge.post("/v1/completions", PROMPT | {"stream": True}, DEADLINE)),
    "unsure": ("lineside", lambda edge: edge.predict("color", UNSURE, DEADLINE)),
}
ROUTES = [
    route("remote", "missing", "faulty", model="add"),
    route("add-fails", "failed", "faulty", model="add"),
    route("writer", "missing", "faulty", model="talk"),
]


def faulty(edge, hq, mock, protocol, **settings):
    return upstream("faulty", mock.http, protocol, key_file=edge.secret("hq.key", hq.api_key), **settings)


def beside_local_requests(edge, send):
    """Sends a request, and local ones until it ends. It must end in time, and they must succeed."""
    with ThreadPoolExecutor(1) as thread:
        start, response = time.monotonic(), thread.submit(send, edge)
        edge.wait_until(lambda: total(edge.infer("add")) == 5 and response.done())
    assert time.monotonic() - start < DEADLINE_S + SLACK_S
    return response.result()


@pytest.mark.parametrize("kind", REQUESTS)
@pytest.mark.parametrize("name", MISBEHAVIOURS)
def test_a_misbehaving_upstream(edge, hq, name, kind):
    (misbehave, statuses), (protocol, send) = MISBEHAVIOURS[name], REQUESTS[kind]
    with Mock(hq.http, misbehave) as mock:
        edge.configure([faulty(edge, hq, mock, protocol)], [route("color", "unsure", "faulty")] if kind == "unsure" else ROUTES)
        response = beside_local_requests(edge, send)
    assert mock.inferences == 1
    if kind == "unsure":
        assert (source(response), response.json()["labels"][0]["label"]) == (("edge", "unsure"), "green")
        return
    assert response.status in statuses, response
    error = json.dumps(response.json())
    assert "faulty" in error and mock.http not in error and "<html>" not in error and len(error) < 2000, error
    if name == "429":
        assert 1 < int(response.headers["retry-after"]) <= 15


@pytest.mark.parametrize("output", [{"name": "total"}, {"shape": [1, 1]}, {"datatype": "INT32"}, {"shape": [2]}], ids=str)
def test_another_shape(edge, hq, output):
    body = {"model_name": "add", "outputs": [{"name": "sum", "datatype": "FP32", "shape": [1], "data": [5]} | output]}
    with Mock(hq.http, responds(200, body)) as mock:
        edge.configure([faulty(edge, hq, mock, "oip")], ROUTES)
        error = edge.infer("add-fails").json()
    # The edge's error, and behind it the target's.
    assert error["code"] == "INFERENCE_FAILED" and "faulty" in error["error"] and mock.inferences == 1, error


def test_a_redirect_is_not_followed(edge, hq):
    with Mock(hq.http) as elsewhere:
        redirect = responds(307, b"", {"Location": f"http://{elsewhere.http}/v2/models/add/infer"})
        with Mock(hq.http, redirect) as mock:
            edge.configure([faulty(edge, hq, mock, "oip")], ROUTES)
            response = edge.infer("remote")
    assert response.status >= 500 and b"redirect" in response.body and elsewhere.requests == [], response


def test_the_concurrency_limit_rejects_at_once(edge, hq):
    with ThreadPoolExecutor(2) as threads, Mock(hq.http, silent) as mock:
        edge.configure([faulty(edge, hq, mock, "oip", concurrency_max=2)], ROUTES)
        for _ in range(2):
            threads.submit(edge.infer, "remote", headers={"X-Request-Timeout-Ms": "60000"})
        edge.wait_until(lambda: mock.inferences == 2)
        assert (edge.infer("remote").json()["code"], mock.inferences, total(edge.infer("add"))) == ("BUSY", 2, 5)


def test_an_expired_or_unknown_certificate(edge, hq, tmp_path):
    valid, key = certificate(tmp_path)
    expired = tmp_path / "expired.pem"
    subprocess.run(["openssl", "x509", "-in", valid, "-signkey", key, "-days", "0", "-out", expired], check=True)
    edge.wait_until(lambda: time.time() > expired.stat().st_mtime + 2)

    def respond_with(served, trusted):
        with Mock(hq.http, certificate=(served, key)) as mock:
            settings = {"urls": [f"https://{mock.http}"], "ca_file": edge.secret("faulty.pem", trusted)}
            edge.configure([faulty(edge, hq, mock, "oip", **settings)], ROUTES)
            return edge.infer("remote"), mock.requests

    assert total(respond_with(valid, valid.read_text())[0]) == 5
    for served, trusted, word in ((expired, expired.read_text(), b"expired"), (valid, hq.authority, b"certificate")):
        response, arrived = respond_with(served, trusted)
        assert (response.status, arrived) == (503, []) and word in response.body.lower(), response


def stream_with_a_second_target(edge, hq, misbehave):
    """Returns the response, and how many requests the second target got."""
    with Mock(hq.http, misbehave) as mock:
        targets = [target("missing", "faulty", model="talk"), target("missing", model="talk")]
        edge.configure([faulty(edge, hq, mock, "openai", timeout="3s"), hq.upstream_of(edge)], [("writer", targets)])
        before = hq.received()
        return edge.post("/v1/completions", PROMPT | {"stream": True}), hq.received() - before


@pytest.mark.parametrize("misbehave", [streams(ERROR), streams(), streams(then=silent)], ids=["error", "end", "silence"])
def test_a_stream_that_fails_before_its_first_token_goes_to_the_next_target(edge, hq, misbehave):
    response, _ = stream_with_a_second_target(edge, hq, misbehave)
    assert source(response)[0] == "hq/talk" and b'"error"' not in response.body


@pytest.mark.parametrize(
    "misbehave", [streams(TOKEN, ERROR), streams(TOKEN), streams(TOKEN, then=silent)], ids=["error", "end", "silence"]
)
def test_the_source_of_a_stream_never_changes_after_its_first_token(edge, hq, misbehave):
    response, second = stream_with_a_second_target(edge, hq, misbehave)
    events = [json.loads(line[5:]) for line in response.body.splitlines() if line.startswith(b"data: {")]
    assert (source(response)[0], second) == ("faulty/talk", 0)
    assert events[0]["choices"][0]["text"] == "mock" and "faulty" in events[-1]["error"]["message"], events
