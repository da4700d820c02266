"""The cluster that has the stores of 0.2.0 and later, and the servers that its settings name."""

import contextlib
import json
import socketserver
import threading
from base64 import b64encode
from collections.abc import Iterator, Mapping
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from typing import Any

from harness import Member, Response, free_port, poll, request, run
from product import Outcome, succeed
from release import Clock, Release

PASSWORD = "pass word#1"
WAIT_S = 90
# What a member that is still starting, or that has lost a store, causes.
NOT_THERE = (AssertionError, OSError, LookupError, TypeError, ValueError, StopIteration)


class Line:
    """`cell` has the authority and the stores. `spare` has replicas of its models, and is a station's standby."""

    def __init__(self, binary: str, root: Path, release: Release, clock: Clock) -> None:
        self.binary, self.root, self.release, self.clock = binary, root, release, clock
        # Keys and ids, by name.
        self.notes_file = root / "notes.json"
        self.notes: dict[str, str] = json.loads(self.notes_file.read_text()) if self.notes_file.exists() else {}
        self.cell, self.spare = self.member("cell"), self.member("spare")
        # What the servers have received.
        self.webhooks: list[tuple[dict[str, str], bytes]] = []
        self.broker_login = b""
        self.takes_webhooks = True

    def member(self, name: str) -> Member:
        flags = ["--name", name, "--no-mdns", "--listen", self.release.address(name), "--http", f"127.0.0.1:{free_port()}"]
        flags += ["--config", str(self.root / f"{name}.toml")]
        # A busy machine is no failure.
        patient = {"LINESIDE_TEST_PATIENT": "1", "LINESIDE__MEMBER__PROBE_INTERVAL": "3s"}
        patient |= {"LINESIDE__MEMBER__PROBE_TIMEOUT": "1500ms", "LINESIDE__NODE__ADAPTIVE": "false"}
        return Member(self.root, name, flags=flags, binary=self.binary, settings=self.clock.environment | patient)

    def run(self, *arguments: str | Path, data: str = "cell") -> Outcome:
        done = run(*arguments, "--data-dir", self.root / data, binary=self.binary, settings=self.clock.environment)
        return Outcome(done.returncode, done.stdout, done.stderr)

    def change(self, *arguments: str | Path, data: str = "cell") -> Outcome:
        """Runs a command of the release that must succeed."""
        return succeed(lambda: self.run(*arguments, data=data))

    def show(self, *arguments: str | Path) -> Any:
        outcome = self.run(*arguments, "-o", "json")
        assert outcome.out, outcome.errors
        return outcome.json()

    def push_settings(self, text: str) -> None:
        file = self.root / "pushed.toml"
        file.write_text(text)
        self.change("config", "push", file)
        file.unlink()

    def create_key(self, name: str, *flags: str) -> None:
        created = self.change("keys", "create", "--name", name, "--expires", "never", *flags, "-o", "json")
        self.notes[name] = created.json()["key"]
        self.wait(lambda: self.ask("/v2", key=name).status != 401)

    def ask(self, path: str, body: Any = None, key: str | None = None, headers: Mapping[str, str] | None = None) -> Response:
        sent = {**(headers or {}), **({"X-Api-Key": self.notes[key]} if key else {})}
        return request(self.cell.http, "GET" if body is None else "POST", path, body, sent)

    def get(self, path: str, body: Any = None, key: str | None = None, headers: Mapping[str, str] | None = None) -> Response:
        """Like `ask`, for a request that must succeed."""
        response = self.ask(path, body, key, headers)
        assert response.status < 300, f"{path}: {response.status} {response.body[:300]!r}"
        return response

    def rpc(self, method: str, **params: Any) -> Any:
        call = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
        response = self.get("/rpc", call, "engineer" if "engineer" in self.notes else None).json()
        assert "result" in response, response
        return response["result"]

    def image(self) -> bytes:
        return (self.root / "part.png").read_bytes()

    def wait(self, probe: Any) -> Any:
        """Returns the first true result of `probe`, which may fail until then."""

        def tolerant() -> Any:
            with contextlib.suppress(*NOT_THERE):
                return probe()

        result = poll(tolerant, WAIT_S) or probe()
        assert result, f"timed out\n{self.cell.logs()}"
        return result

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Runs the servers, and ends the members afterwards."""
        with contextlib.ExitStack() as stack:
            for listener, handler in (("devices", Devices), ("broker", Broker)):
                server = stack.enter_context(Server(("127.0.0.1", self.release.port(listener)), handler))
                server.line = self
                threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
                stack.callback(server.shutdown)
            stack.callback(self.cell.kill)
            stack.callback(self.spare.kill)
            try:
                yield
            except Exception as error:
                error.add_note(f"{self.cell.logs()}\n{self.spare.logs()}")
                raise


class Server(socketserver.ThreadingTCPServer):
    allow_reuse_address = daemon_threads = True
    line: Line

    def handle_error(self, *_: object) -> None:
        """Members are killed in the middle of requests."""


class Broker(socketserver.StreamRequestHandler):
    """As much of MQTT 3.1.1 as a member needs to count as connected, which a push waits for."""

    server: Server

    def handle(self) -> None:
        while first := self.rfile.read(1):
            size = shift = 0
            while (byte := self.rfile.read(1)[0]) > 127:
                size, shift = size | (byte & 127) << shift, shift + 7
            body = self.rfile.read(size | byte << shift)
            match first[0] >> 4:
                case 1:  # CONNECT
                    self.server.line.broker_login += body
                    self.wfile.write(b"\x20\x02\x00\x00")
                case 3 if first[0] & 2:  # PUBLISH, at least once
                    self.wfile.write(b"\x40\x02" + body[2 + int.from_bytes(body[:2]) :][:2])
                case 8:  # SUBSCRIBE
                    self.wfile.write(b"\x90\x03" + body[:2] + b"\x01")
                case 12:  # PINGREQ
                    self.wfile.write(b"\xd0\x00")


class Devices(BaseHTTPRequestHandler):
    """A camera with a password, one without, an upstream, and a receiver of webhooks."""

    server: Server

    def do_GET(self) -> None:
        login = "Basic " + b64encode(f"viewer:{PASSWORD}".encode()).decode()
        if self.path == "/locked.png" and self.headers["Authorization"] != login:
            self.respond(401, b"", {"WWW-Authenticate": 'Basic realm="camera"'})
        elif self.path.endswith(".png"):
            self.respond(200, self.server.line.image(), {"Content-Type": "image/png"})
        else:
            self.respond(200)

    def do_POST(self) -> None:
        line, body = self.server.line, self.rfile.read(int(self.headers["Content-Length"]))
        if self.path == "/webhook":
            line.webhooks.append(({name.lower(): value for name, value in self.headers.items()}, body))
            self.respond(200 if line.takes_webhooks else 500)
        else:
            self.respond(200, b'{"model_name": "far", "model_version": "1", "verdict": "OK", "labels": []}')

    def respond(self, status: int, body: bytes = b"{}", headers: Mapping[str, str] | None = None) -> None:
        self.send_response(status)
        for name, value in {"Content-Type": "application/json", "Content-Length": str(len(body)), **(headers or {})}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: Any) -> None:
        pass
