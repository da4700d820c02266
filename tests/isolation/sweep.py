"""Calls every HTTP route, JSON-RPC method and gRPC method that the product lists.

A parameter or a body for which this file has no value is a KeyError: add a value that could reach a client's data.
"""

import base64
import contextlib
import http.client
import json
import re
import socket
from dataclasses import dataclass
from urllib.parse import unquote

from google.protobuf import descriptor_pb2, json_format, message_factory  # type: ignore[import-untyped]
from h2.connection import H2Connection  # type: ignore[import-not-found]
from harness import ROOT, TIMEOUT_S
from machines import IMAGE, PORT
from stored import FORM, IDEMPOTENCY_KEY, SEQUENCE_ID, addition, batch_file, sequence_step
from websockets.exceptions import InvalidStatus
from websockets.sync.client import connect

# A call that has this is repeated for every known id.
ID, UNKNOWN = "<id>", "unknown"
IDS = re.compile(r'"(?:id|\w+_id)": ?"([\w-]+)"')
REQUEST_ID = re.compile("[0-9a-f]{32}")
PATH_VALUES = {
    "id": ID, "record": ID, "image": ID, "model": "accumulate", "version": "1", "owner": "lineside", "repository": "models",
    "station": "belt", "region": "input", "file": "main.js",
}  # fmt: skip
# By the last segment of a path.
PATH_MODELS = {"predict": "surface-defects", "generate": "add", "generate_stream": "add", "predictions": "add"}
QUERIES = {"idempotency_key": IDEMPOTENCY_KEY, "after": ID, "cursor": ID, "record": ID, "verbose": "1"}
# By schema. Other schemas are sent as their example.
BODIES = {
    "Binary": [IMAGE],
    "InferRequest": [sequence_step(0), sequence_step(1, sequence_start=True)],
    "ResponsesRequest": [{"model": "talk", "input": "a", "max_output_tokens": 16, "previous_response_id": ID}],
    "NewJob": [addition(1) | {"idempotency_key": IDEMPOTENCY_KEY}],
    "FileForm": [batch_file("other")],
    "NewBatch": [{"input_file_id": ID, "endpoint": "/v1/embeddings"}],
    "IndexRequest": [{}],
    "ChangeRequest": [{}],
}
# For required params.
RPC_VALUES = {
    "id": ID, "node": ID, "images": [ID], "model": "accumulate", "station": "belt", "member": "press", "name": "other",
    "verdict": "nok", "label": "good", "revision": "0", "from": 0, "recipe": 1, "settings": {"name": "belt"},
}  # fmt: skip
RPC_PARAMS = {
    "infer": {"model": "accumulate", **sequence_step(1)},
    "generate_text": {"model": "talk", "prompt": "a", "max_tokens": 4},
    "predict": {"model": "surface-defects", "image": base64.b64encode(IMAGE).decode()},
    "embed": {"model": "embed", "input": "a"},
    "rerank": {"query": "a", "documents": ["b"]},
    "jobs.submit": BODIES["NewJob"][0],
    "jobs.watch": {"id": ID, "wait_ms": 1},
}
# A message gets those that it has a field for.
GRPC_VALUES = {
    "name": "accumulate",
    "model_name": "accumulate",
    "inputs": [{"name": "x", "datatype": "FP32", "shape": [1], "contents": {"fp32_contents": [1]}}],
    "parameters": {"sequence_id": {"int64_param": SEQUENCE_ID}},
}
GRPC_STATUSES = {0: 200, 7: 403, 16: 401}


@dataclass(frozen=True)
class Exchange:
    call: str
    # The id that the request had.
    id: str
    # For all protocols as in HTTP.
    status: int
    text: str

    def shows(self, secret):
        """An error may quote the id that it was sent."""
        return secret in self.text and not (self.status >= 400 and secret in self.id)


class Sweep:
    """One client's calls. Its streams and subscriptions stay open until `finish`."""

    def __init__(self, client, openapi, openrpc):
        self.client, self.openapi, self.openrpc = client, openapi, openrpc
        self.exchanges, self.streams, self.websocket = [], [], None
        self.cleanup = contextlib.ExitStack()

    def run(self, ids):
        """Makes every call. Then repeats those that take an id: with `ids`, and if permitted, with the ids in responses."""
        with self.client.lan.inside(self.client.machine):
            self.open_websocket()
            calls = [*self.http_calls(), *self.rpc_calls(), *grpc_calls(self.grpc)]
            permitted = []
            for name, send, arguments in calls:
                self.exchanges.append(Exchange(name, UNKNOWN, *send(*with_id(arguments, UNKNOWN))))
                if self.exchanges[-1].status not in (401, 403):
                    permitted.append(name)
            learned = self.learned_ids() - set(ids)
            # Reading comes before deleting.
            for name, send, arguments in sorted(calls, key=lambda call: call[0].startswith("DELETE")):
                if ID in repr(arguments):
                    for id in [*ids, *(sorted(learned) if name in permitted else [])]:
                        self.exchanges.append(Exchange(name, id, *send(*with_id(arguments, id))))

    def learned_ids(self):
        """Of the hundreds of request ids, only two of each list."""
        learned = set()
        for exchange in self.exchanges:
            ids = IDS.findall(exchange.text)
            requests = [id for id in ids if REQUEST_ID.fullmatch(id)]
            learned |= set(ids) - set(requests) | set(requests[1:3])
        return learned

    def finish(self):
        """Reads what the streams and subscriptions have received, and returns all exchanges."""
        with self.cleanup:
            for path, connection, response in self.streams:
                connection.sock.setblocking(False)
                text = (response.fp.read() or b"").decode()
                self.exchanges.append(Exchange(f"GET {path}", path, 400 if "event: error" in text else 200, text))
            if self.websocket:
                self.exchanges.append(Exchange("WebSocket health", "", *self.over_websocket(rpc("health", {}))))
        return self.exchanges

    def http_calls(self):
        components = self.openapi["components"]
        for template, operations in self.openapi["paths"].items():
            values = PATH_VALUES | {"model": PATH_MODELS.get(template.split("/")[-1], PATH_VALUES["model"])}
            path = template.format_map(values)
            for method, operation in operations.items():
                parameters = [components["parameters"][name_of(each)] for each in operation.get("parameters", [])]
                names = [each["name"] for each in parameters if each["in"] == "query" and each["name"] in QUERIES]
                bodies = [None]
                if "requestBody" in operation:
                    schema = name_of(next(iter(operation["requestBody"]["content"].values()))["schema"])
                    bodies = BODIES.get(schema) or components["schemas"][schema]["examples"]
                for query in ["", *(f"?{name}={QUERIES[name]}" for name in names if ID not in path)]:
                    for body in bodies:
                        yield f"{method.upper()} {template}", self.http, [method.upper(), path + query, body]

    def rpc_calls(self):
        for method in self.openrpc["methods"]:
            name, required = method["name"], [each["name"] for each in method["params"] if each.get("required")]
            message = rpc(name, RPC_PARAMS.get(name) or {each: RPC_VALUES[each] for each in required})
            yield f"JSON-RPC {name}", self.over_http, [message]
            if self.websocket:
                yield f"WebSocket {name}", self.over_websocket, [message]

    def http(self, method, path, body):
        headers = self.client.headers | (FORM if body in BODIES["FileForm"] else {})
        connection = http.client.HTTPConnection(self.client.host, PORT, timeout=TIMEOUT_S)
        connection.request(method, path, json.dumps(body) if isinstance(body, dict) else body, headers)
        response = connection.getresponse()
        if method == "GET" and response.headers.get_content_type() == "text/event-stream":
            self.cleanup.callback(connection.close)
            self.streams.append((path, connection, response))
            return response.status, ""
        with contextlib.closing(connection):
            return response.status, str(response.headers) + response.read().decode(errors="replace")

    def over_http(self, message):
        status, text = self.http("POST", "/rpc", message)
        return rpc_status(text) if status == 200 else status, text

    def open_websocket(self):
        headers = dict(self.client.headers)
        url = f"ws://{headers.pop('Host', self.client.host)}/rpc/ws"
        tcp = self.cleanup.enter_context(socket.create_connection((self.client.host, PORT)))
        try:
            websocket = connect(url, sock=tcp, additional_headers=headers, max_size=None, max_queue=None)
            self.websocket = self.cleanup.enter_context(websocket)
        except InvalidStatus as error:
            self.exchanges.append(Exchange("WebSocket", "", error.response.status_code, error.response.body.decode()))

    def over_websocket(self, message):
        assert self.websocket
        self.websocket.send(json.dumps(message))
        while "id" not in json.loads(text := self.websocket.recv(TIMEOUT_S)):
            self.exchanges.append(Exchange("WebSocket notification", "", 200, text))
        return rpc_status(text), text

    def grpc(self, path, message):
        """With plain HTTP/2, since the threads of a gRPC library would not be on the client's machine."""
        headers = self.client.headers | {"content-type": "application/grpc", "te": "trailers"}
        head = {":method": "POST", ":scheme": "http", ":authority": headers.pop("Host", self.client.host), ":path": f"/{path}"}
        connection, fields, body = H2Connection(), {}, b""
        connection.initiate_connection()
        connection.send_headers(1, [*head.items(), *headers.items()])
        connection.send_data(1, b"\0" + len(message).to_bytes(4) + message, end_stream=True)
        with socket.create_connection((self.client.host, PORT), TIMEOUT_S) as tcp:
            tcp.sendall(connection.data_to_send())
            while b"grpc-status" not in fields:
                received = tcp.recv(1 << 16)
                assert received, f"{path} has no status: {fields}"
                for event in connection.receive_data(received):
                    fields.update(getattr(event, "headers", []))
                    body += getattr(event, "data", b"")
        return GRPC_STATUSES.get(int(fields[b"grpc-status"]), 400), unquote(str(fields)) + body.decode(errors="replace")


def grpc_calls(send):
    """From the descriptors that reflection serves."""
    files = descriptor_pb2.FileDescriptorSet.FromString((ROOT / "gateway/grpc/proto/open_inference.bin").read_bytes()).file
    messages = message_factory.GetMessages(files)
    for file in files:
        for service in file.service:
            for method in service.method:
                message = json_format.ParseDict(GRPC_VALUES, messages[method.input_type[1:]](), ignore_unknown_fields=True)
                yield f"gRPC {method.name}", send, [f"{file.package}.{service.name}/{method.name}", message.SerializeToString()]
    yield "gRPC Check", send, ["grpc.health.v1.Health/Check", b""]
    for version in ["v1", "v1alpha"]:
        # The message is `list_services`.
        yield "gRPC reflection", send, [f"grpc.reflection.{version}.ServerReflection/ServerReflectionInfo", b"\x3a\0"]


def rpc(method, params):
    return {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}


def rpc_status(text):
    return 200 if '"result":' in text else 403 if "PERMISSION_DENIED" in text else 400


def name_of(reference):
    return reference["$ref"].split("/")[-1]


def with_id(arguments, id):
    return [each if isinstance(each, bytes) else json.loads(json.dumps(each).replace(ID, id)) for each in arguments]
