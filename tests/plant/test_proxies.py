"""What deploy/config/nginx.conf and haproxy.cfg must pass, and the URLs under their path prefix."""

import contextlib
import http.server
import json
import queue
import re
import threading
from dataclasses import replace

import httpx
import numpy as np
import pytest
import replicate
import tritonclient.grpc as triton
from harness import ROOT, TIMEOUT_S, free_port
from harness.plant import Proxy
from tritonclient.utils import InferenceServerException
from websockets.sync.client import connect

ADD = {"a": [1.0], "b": [2.0]}
# It stays queued, so its stream of events stays open.
WAITING_JOB = {"model": "add", "input": ADD, "scheduled_at": "2099-01-01T00:00:00Z"}


def client_of(gateway, **options):
    return httpx.Client(base_url=gateway.url, headers=gateway.headers, timeout=TIMEOUT_S, **options)


@pytest.fixture
def client(gateway):
    with client_of(gateway) as client:
        yield client


@contextlib.contextmanager
def mock_gateway(is_ready):
    """Yields the HOST:PORT of a server that responds with each request's headers."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(503 if self.path == "/readyz" and not is_ready else 200)
            body = json.dumps({name.lower(): ",".join(self.headers.get_all(name, [])) for name in self.headers}).encode()
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            # A health check leaves after the status.
            with contextlib.suppress(ConnectionError):
                self.wfile.write(body)

        def log_message(self, *_):
            pass

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


def addends(size=1):
    inputs = [triton.InferInput(name, [size], "FP32") for name in ADD]
    for tensor, [value] in zip(inputs, ADD.values(), strict=True):
        tensor.set_data_from_numpy(np.full(size, value, np.float32))
    return inputs


def grpc_sum(gateway, size=1):
    with triton.InferenceServerClient(gateway.address, ssl=True) as client:
        return client.infer("add", addends(size), headers=gateway.headers).as_numpy("sum").sum()


@pytest.mark.parametrize("prefix", ["", "/lineside"])
def test_a_request_needs_a_key_and_is_rate_limited(gateway, prefix):
    gateway = replace(gateway, prefix=prefix)
    assert httpx.get(f"{gateway.url}/v2", timeout=TIMEOUT_S).status_code == 401
    with client_of(gateway) as client:
        response = client.post("/v2/models/add/generate", json=ADD)
        assert response.json()["sum"] in (3.0, [3.0]) and "ratelimit" in response.headers
        assert client.get("/openapi.json").json()["servers"] == [{"url": f"{gateway.url}/" if prefix else "/"}]


def test_a_body_above_the_default_limit_of_nginx_passes(client):
    assert client.post("/v2/models/add/generate", content=json.dumps(ADD) + " " * (2 << 20)).status_code == 200


def test_the_gateway_sees_the_clients_address_and_not_one_that_it_claims(cluster, proxy, gateway):
    code = re.findall(r"#code=(\S+)", cluster.founder.run("login", "--name", proxy.kind).stdout)[0]
    with client_of(gateway, transport=httpx.HTTPTransport(local_address="127.0.0.2")) as client:
        assert client.post("/v1/login", json={"code": code}, headers={"X-Forwarded-For": "127.0.0.9"}).status_code == 200
    logins = lambda: re.findall(r".*an operator logged in.*", cluster.founder.log_file.read_text())
    [line] = cluster.wait_until(lambda: [line for line in logins() if proxy.kind in line])
    assert "127.0.0.2" in line


def test_a_websocket_passes_and_its_urls_have_the_prefix(gateway):
    url, headers = gateway.socket_url, gateway.headers
    with connect(url, ssl=gateway.socket_tls, additional_headers=headers, open_timeout=TIMEOUT_S) as socket:
        socket.send(json.dumps({"jsonrpc": "2.0", "id": 1, "method": "jobs.submit", "params": WAITING_JOB}))
        job = json.loads(socket.recv(timeout=TIMEOUT_S))["result"]
    assert job["urls"]["get"] == f"{gateway.url}/v1/predictions/{job['id']}"


def test_the_urls_of_another_gateways_job_work_and_its_events_are_not_buffered(cluster, client):
    id = cluster["weld"].post("/v1/predictions", WAITING_JOB).json()["id"]
    urls = client.get(f"/v1/predictions/{id}").json()["urls"]
    with client.stream("GET", urls["events"]) as stream:
        jobs = (json.loads(line.removeprefix("data:")) for line in stream.iter_lines() if line.startswith("data:"))
        assert next(jobs)["urls"] == urls
        assert client.post(urls["cancel"]).status_code == 200
        assert next(jobs)["status"] == "canceled"


def test_replicates_client_uploads_an_image_and_follows_a_list(gateway, client):
    other = replicate.Client(api_token=gateway.key, base_url=gateway.url)
    with open(ROOT / "models/samples/color/green.png", "rb") as image:
        assert other.run("plant/color", input={"image": image})["verdict"] == "OK"
    created = client.post("/v1/predictions", json=WAITING_JOB)
    assert client.get(created.headers["location"]).json()["id"] == created.json()["id"]
    assert other.predictions.list(cursor=client.get("/v1/predictions?limit=1").json()["next"]).results


def test_grpc_passes_with_large_messages_streams_and_errors(gateway):
    assert grpc_sum(gateway, 1 << 18) == 3 << 18
    with triton.InferenceServerClient(gateway.address, ssl=True) as client:
        with pytest.raises(InferenceServerException, match="UNAUTHENTICATED"):
            client.infer("add", addends())
        responses = queue.Queue()
        client.start_stream(lambda result, error: responses.put(error or result.as_numpy("sum").item()), headers=gateway.headers)
        for _ in range(2):
            client.async_stream_infer("add", addends())
            assert responses.get(timeout=TIMEOUT_S) == 3.0
        client.stop_stream()


def test_the_standby_serves_while_the_first_gateway_is_down(cluster, proxy):
    with Proxy(cluster.home, proxy.kind, f"127.0.0.1:{free_port()}", cluster["weld"].http) as other:
        gateway = other.endpoint(cluster.founder.api_key)
        with client_of(gateway) as client:
            assert client.post("/v2/models/add/generate", json=ADD).status_code == 200
        assert grpc_sum(gateway) == 3


def test_haproxy_leaves_a_gateway_that_is_not_ready(cluster):
    with mock_gateway(is_ready=False) as first, Proxy(cluster.home, "haproxy", first, cluster["weld"].http) as proxy:
        gateway = proxy.endpoint(cluster.founder.api_key)
        proxy.wait_until(lambda: all(f"lineside-{kind}/first is DOWN" in proxy.logs() for kind in ("http", "grpc")))
        with client_of(gateway) as client:
            assert client.get("/v2").json()["name"] == "lineside"
        assert grpc_sum(gateway) == 3


def test_haproxy_serves_the_web_ui_while_no_gateway_is_ready(tmp_path):
    with mock_gateway(is_ready=False) as only, Proxy(tmp_path, "haproxy", only) as proxy:
        proxy.wait_until(lambda: "lineside-http/first is DOWN" in proxy.logs())
        with client_of(proxy.endpoint("any")) as client:
            assert client.get("/").status_code == 200


@pytest.mark.parametrize("kind", ["nginx", "haproxy"])
def test_the_local_only_mark_passes_and_forged_headers_of_a_proxy_do_not(tmp_path, kind):
    sent = {"local_only": "1", "x-forwarded-prefix": "/other", "x-forwarded-host": "other.example", "x-forwarded-proto": "http"}
    with mock_gateway(is_ready=True) as only, Proxy(tmp_path, kind, only) as proxy:
        for prefix in ("", "/lineside"):
            gateway = proxy.endpoint("any", prefix)
            with client_of(gateway) as client:
                seen = client.get("/v2", headers=sent).json()
            assert [seen.get(name, "") for name in sent] == ["1", prefix, gateway.address, "https"]


@pytest.mark.parametrize(("file", "name"), [("nginx.conf", r"\w+_read_timeout"), ("haproxy.cfg", "timeout (?:client|server)")])
def test_a_proxy_waits_longer_than_the_gateway_can(file, name):
    settings = (ROOT / "docs/reference/settings.md").read_text()
    [hours] = re.findall(r"^- `gateway\.deadline_max` = .*(?:\n .*)*?\s(\d+)h\.", settings, re.MULTILINE)
    minutes = re.findall(rf"^ *{name} (\d+)m", (ROOT / "deploy/config" / file).read_text(), re.MULTILINE)
    assert len(minutes) == 2 and min(map(int, minutes)) > 60 * int(hours)
