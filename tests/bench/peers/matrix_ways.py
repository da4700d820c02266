"""The interfaces of matrix.py: each prepares one request, and gives a call that sends it and a reader for its result."""

import base64
import http.client
import json
import subprocess
import sys
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import latency_rounds as rounds
import tritonclient.grpc
from harness import ROOT, Member
from websockets.sync.client import connect

sys.path.insert(0, str(ROOT / "client/python/src"))
from lineside_client import Client

Json = Any
BOUNDARY = "part-boundary"


@dataclass(frozen=True)
class Way:
    """One cell. Only `call` is timed, so a response is parsed in it only where a client library does that."""

    call: Callable[[], Any]
    # From what `call` returns to what the row compares.
    read: Callable[[Any], Any] = json.loads
    # The cell of the same row that this one is divided by: the best one that carries the same encoding.
    reference: str = "HTTP"
    # Times a round in another process.
    timer: Callable[[], float] | None = None

    def ms(self) -> float:
        return self.timer() if self.timer else rounds.median_ms(self.call)


class Interfaces:
    """Connections to one `lineside up`, which stay open."""

    def __init__(self, member: Member, rust_client: Path, stack: ExitStack) -> None:
        self.member, self.home = member, member.data_dir.parent
        self.python = stack.enter_context(Client(f"http://{member.http}", timeout=60))
        self.grpc = stack.enter_context(tritonclient.grpc.InferenceServerClient(member.http))
        self.socket = stack.enter_context(connect(f"ws://{member.http}/rpc/ws", max_size=None, compression=None))
        self.connection = http.client.HTTPConnection(member.http)
        stack.callback(self.connection.close)
        command: list[str | Path] = [rust_client, "client", member.data_dir / "identity", member.address["members"]]
        self.rust_client = stack.enter_context(
            subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        )

    def send(self, path: str, body: bytes, headers: Mapping[str, str]) -> bytes:
        try:
            self.connection.request("POST", path, body, dict(headers))
            response = self.connection.getresponse()
        except ConnectionError:
            # The gateway closes a connection that was idle, or whose body is too large.
            self.connection.close()
            self.connection.request("POST", path, body, dict(headers))
            response = self.connection.getresponse()
        data = response.read()
        if response.status != 200:
            raise ValueError(f"{path}: {response.status} {data[:300]!r}")
        return data

    def post(self, path: str, body: bytes | Json, media: str = "application/json", **way: Any) -> Way:
        data = body if isinstance(body, bytes) else json.dumps(body).encode()
        return Way(lambda: self.send(path, data, {"Content-Type": media}), **way)

    def form(self, path: str, name: str, file: bytes) -> Way:
        head = f'--{BOUNDARY}\r\nContent-Disposition: form-data; name="file"; filename="{name}"\r\n\r\n'
        body = head.encode() + file + f"\r\n--{BOUNDARY}--\r\n".encode()
        return self.post(path, body, f"multipart/form-data; boundary={BOUNDARY}")

    def job(self, path: str, body: bytes | Json, media: str = "application/json", **way: Any) -> Way:
        data = body if isinstance(body, bytes) else json.dumps(body).encode()
        return Way(lambda: self.send(path, data, {"Content-Type": media, "Prefer": "respond-async, wait=30"}), **way)

    def rpc(self, method: str, params: Json, reference: str = "HTTP") -> dict[str, Way]:
        body = json.dumps({"jsonrpc": "2.0", "id": 1, "method": method, "params": params}).encode()

        def over_socket() -> str | bytes:
            self.socket.send(body, text=True)
            return self.socket.recv(decode=False)

        def result(response: bytes) -> Json:
            return json.loads(response)["result"]

        return {
            "JSON-RPC": self.post("/rpc", body, read=result, reference=reference),
            "WebSocket": Way(over_socket, result, reference),
        }

    def rust(self, task: str, model: str, content: bytes | Json, reference: str = "HTTP") -> Way:
        """The QUIC client library, in `lineside-bench client`."""
        file = self.file(content if isinstance(content, bytes) else json.dumps(content).encode(), "input")

        def ask(seconds: float) -> Json:
            assert self.rust_client.stdin and self.rust_client.stdout
            request = {"task": task, "model": model, "file": str(file), "seconds": seconds}
            print(json.dumps(request), file=self.rust_client.stdin, flush=True)
            return json.loads(self.rust_client.stdout.readline())

        return Way(lambda: ask(0), lambda response: response["result"], reference, lambda: float(ask(rounds.ROUND_S)["ms"]))

    def command(self, *arguments: str | Path, **way: Any) -> Way:
        def run() -> str:
            done = self.member.run(*arguments, "-o", "json")
            done.check_returncode()
            return done.stdout

        return Way(run, **way)

    def file(self, content: bytes, name: str) -> Path:
        path = self.home / f"{abs(hash(content))}-{name}"
        path.write_bytes(content)
        return path


def encoded(file: bytes) -> str:
    return base64.b64encode(file).decode()
