"""What clients of a gateway use: routes, answers, headers, metrics, WebSocket and gRPC."""

import base64
import json
import os
import re
import shutil
import socket
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from product import ReleasedMember, Request
from report import Report, difference, names

PATHS = """
    /livez /readyz /health /v2 /v2/health/live /v2/health/ready /v2/models/add /v2/models/vibration/versions/1
    /v2/models/add/ready /v2/models/vibration/config /v2/models/color/config /v2/models/add/stats /v2/models/stats
    /v2/logging /v1/models /v1/models/embed /docs / /v2/models/none /nothing
""".split()
RPC_METHODS = "models.list models.statistics cluster.members cluster.status health rpc.discover none".split()
GRPC_METHODS = [
    "inference.GRPCInferenceService/ServerLive",
    "inference.GRPCInferenceService/ServerReady",
    "grpc.health.v1.Health/Check",
]
BODY_BYTES_MAX = 1 << 20  # As the settings of the release say.


@dataclass(frozen=True)
class Case:
    name: str
    request: Request
    # Whether the answer itself must be the same, not only its shape.
    same: bool = False
    # Whether its status follows from stored settings or keys.
    is_refusal: bool = False


def infer_body(*inputs: tuple[str, list[int], list[float]]) -> dict[str, Any]:
    tensors = [{"name": name, "datatype": "FP32", "shape": shape, "data": data} for name, shape, data in inputs]
    return {"id": "7", "inputs": tensors}


def cases(root: Path) -> Iterator[Case]:
    add = infer_body(("a", [2], [1, 2]), ("b", [2], [3, 4]))
    yield from inferences(root, add)
    yield from (replace(case, is_refusal=True) for case in refusals(add))
    yield Case("the wrong method", Request("GET", "/v2/models/add/infer"))
    for path in PATHS:
        yield Case("GET " + path, Request("GET", path))
    yield Case("readyz, verbose", Request("GET", "/readyz?verbose"))
    yield Case("index", Request("POST", "/v2/repository/index"))
    yield Case("unload", Request("POST", "/v2/repository/models/short/unload"))
    yield Case("load", Request("POST", "/v2/repository/models/short/load"))
    yield Case("logging", Request("POST", "/v2/logging", {}))
    calls = {"infer": {"model": "add", **add}, "models.get": {"model": "add"}, "models.load": {"model": "add"}}
    for method, params in calls.items():
        yield Case(f"rpc {method}", rpc({"method": method, "params": params}), same=method == "infer")
    for method in RPC_METHODS:
        yield Case(f"rpc {method}", rpc({"method": method}))


def rpc(call: dict[str, Any]) -> Request:
    return Request("POST", "/rpc", {"jsonrpc": "2.0", "id": 1, **call})


def inferences(root: Path, add: dict[str, Any]) -> Iterator[Case]:
    rows = json.loads((root / "rows.json").read_text())
    features = infer_body(("features", [len(rows), 16], [value for row in rows for value in row]))
    classes = {**features, "outputs": [{"name": "score", "parameters": {"classification": 1}}]}
    picture = (root / "part.png").read_bytes()
    head = b'--x\r\nContent-Disposition: form-data; name="image"; filename="part.png"\r\n\r\n'
    form = Request(
        "POST",
        "/v2/models/color/predict",
        head + picture + b"\r\n--x--\r\n",
        headers={"Content-Type": "multipart/form-data; boundary=x"},
    )
    pairs = {"a": [1, 2], "b": [3, 4]}
    yield Case("infer", Request("POST", "/v2/models/add/infer", add), same=True)
    classified = Request("POST", "/v2/models/vibration/versions/1/infer", classes)
    yield Case("infer, one output as classes", classified, same=True)
    yield Case("infer with config.pbtxt", Request("POST", "/v2/models/vibration/infer", features), same=True)
    yield Case("infer, explained", Request("POST", "/v2/models/short/infer?explain", add), same=True)
    yield Case("generate", Request("POST", "/v2/models/short/generate", pairs), same=True)
    yield Case("generate_stream", Request("POST", "/v2/models/short/generate_stream", pairs))
    yield Case("predict", Request("POST", "/v2/models/color/predict", picture), same=True)
    yield Case("predict, a form", form, same=True)
    yield Case("predict, one word", Request("POST", "/v2/models/color/predict?verdict", picture), same=True)
    texts = {"model": "embed", "input": ["the weld is good"]}
    yield Case("embeddings", Request("POST", "/v1/embeddings", texts), same=True)


def refusals(add: dict[str, Any]) -> Iterator[Case]:
    rows = infer_body(("features", [9, 16], [0] * 144))
    yield Case("too many rows for config.pbtxt", Request("POST", "/v2/models/vibration/infer", rows))
    long = infer_body(("a", [5], [0] * 5), ("b", [5], [0] * 5))
    yield Case("more than max_shape in model.toml", Request("POST", "/v2/models/short/infer", long))
    large = Request("POST", "/v2/models/add/infer", b" " * (BODY_BYTES_MAX + 1))
    yield Case("a body over gateway.body_bytes_max", large)
    yield Case("no key", Request("GET", "/v1/models", key=None))
    yield Case("a revoked key", Request("GET", "/v1/models", key="revoked"))
    yield Case("a scoped key", Request("GET", "/v2/models/add/ready", key="scoped"))
    yield Case("a scoped key, another model", Request("GET", "/v2/models/embed/ready", key="scoped"))


def check_answers(report: Report, member: ReleasedMember, root: Path) -> None:
    for case in cases(root):
        if not (report.has_names or case.same or case.is_refusal):
            continue
        answer = member.ask(case.request)
        kind = answer.headers.get("content-type", "").split(";")[0]
        told = sorted(name for name in answer.headers if re.match("x-|ratelimit|retry|www", name))
        found: dict[str, Any] = {"status": answer.status, "type": kind, "headers": told}
        value: Any = answer.body.decode(errors="replace")
        if kind == "application/json":
            value = answer.json()
            found["fields"] = names(value)
        elif kind == "text/event-stream":
            events = [line.removeprefix("data:") for line in value.splitlines() if line.startswith("data:")]
            found["fields"] = names([json.loads(event) for event in events])
        report.seen["http"][case.name] = found
        if case.same or case.is_refusal:
            report.seen["answers"][case.name] = value if case.same else answer.status
            if not report.write:
                why = difference(report.released["answers"][case.name], report.seen["answers"][case.name])
                report.check(not why, f"{case.name}: another answer", why)
        if report.has_names and not report.write:
            compare_names(report, case.name, found, value)


def compare_names(report: Report, name: str, found: dict[str, Any], value: Any) -> None:
    released = report.released["http"][name]
    same_kind = (found["status"], found["type"]) == (released["status"], released["type"])
    report.check_name(same_kind, f"{name}: {released['status']} {released['type']}", f"{found['status']} {value}")
    for header in released["headers"]:
        report.check_name(header in found["headers"], f"{name} has no header {header} any more")
    report.kept(name, released.get("fields", {}), found.get("fields", {}))


def check_metrics(report: Report, member: ReleasedMember) -> None:
    seen: dict[str, list[str]] = report.seen["metrics"]
    for line in member.get("/metrics", key=None).body.decode().splitlines():
        if found := re.match(r"([a-z_]+)(?:\{(.*)\})? ", line):
            labels = set(re.findall(r'(\w+)="', found[2] or ""))
            seen[found[1]] = sorted(labels | set(seen.get(found[1], [])))
    for name, labels in report.released.get("metrics", {}).items():
        has_all = name in seen and set(labels) <= set(seen[name])
        report.check_name(has_all, f"the metric {name} has the labels {labels}", seen.get(name, "it is gone"))


def check_routes(report: Report, member: ReleasedMember) -> None:
    paths = member.get("/openapi.json", key=None).json()["paths"]
    report.seen["routes"] = sorted(f"{verb.upper()} {path}" for path, item in paths.items() for verb in item)
    for route in report.released.get("routes", []):
        report.check_name(route in report.seen["routes"], f"/openapi.json has no {route} any more")


def check_web_socket(report: Report, member: ReleasedMember) -> None:
    host, port = member.http.rsplit(":", 1)
    key = base64.b64encode(os.urandom(16)).decode()
    head = [
        "GET /rpc/ws HTTP/1.1",
        f"Host: {member.http}",
        "Upgrade: websocket",
        "Connection: Upgrade",
        "Sec-WebSocket-Version: 13",
        f"Sec-WebSocket-Key: {key}",
        f"X-Api-Key: {member.keys['full']}",
    ]
    with socket.create_connection((host, int(port)), 10) as line:
        line.sendall("\r\n".join([*head, "", ""]).encode())
        answer = b""
        while b"\r\n\r\n" not in answer and (more := line.recv(1)):
            answer += more
        if report.check(b" 101 " in answer, "/rpc/ws takes a WebSocket", answer):
            text = b'{"jsonrpc":"2.0","id":1,"method":"health"}'
            # One text frame, masked with zeros, as a client must.
            line.sendall(bytes([0x81, 0x80 | len(text)]) + bytes(4) + text)
            report.check(b'"live":true' in line.recv(4096), "/rpc/ws answers")


def check_grpc(report: Report, member: ReleasedMember) -> None:
    curl = shutil.which("curl")
    if curl is None or b"HTTP2" not in subprocess.run([curl, "-V"], capture_output=True).stdout:
        report.left_out("gRPC", "there is no curl with HTTP/2")
        return
    headers = ["content-type: application/grpc", "te: trailers", f"x-api-key: {member.keys['full']}"]
    options = ["-sv", "--http2-prior-knowledge", "--data-binary", "@-", "-o", os.devnull]
    options += [part for header in headers for part in ("-H", header)]
    for address in (member.http, member.address["grpc"]):
        for method in GRPC_METHODS:
            # An empty message: not compressed, no bytes.
            done = subprocess.run([curl, *options, f"http://{address}/{method}"], input=bytes(5), capture_output=True)
            report.check(b"grpc-status: 0" in done.stderr, f"gRPC {method} at {address}", done.stderr[-300:])
