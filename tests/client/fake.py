"""A server on loopback that fails at an exact moment, which a real gateway cannot be made to do."""

import contextlib
import ctypes
import json
import socket
import struct
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from harness import request

SO_ATTACH_FILTER = 26


class FakeGateway(ThreadingHTTPServer):
    """Handles each request with the next step of its script. The last step repeats."""

    def __init__(self, script):
        super().__init__(("127.0.0.1", 0), Handler)
        self.script, self.requests, self.closing = script, [], threading.Event()
        self.url = f"http://127.0.0.1:{self.server_port}"
        threading.Thread(target=self.serve_forever, args=[0.01]).start()

    def server_close(self):
        self.closing.set()
        self.shutdown()
        super().server_close()


class Handler(BaseHTTPRequestHandler):
    server: FakeGateway

    def do_POST(self):
        self.body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        script, requests = self.server.script, self.server.requests
        requests.append(self)
        with contextlib.suppress(ConnectionError):
            script[min(len(requests), len(script)) - 1](self)

    do_GET = do_POST

    def log_message(self, *_):
        pass


def respond(status, body, headers=None):
    def step(handler):
        handler.send_response(status)
        for name, value in (headers or {}).items():
            handler.send_header(name, value)
        handler.end_headers()
        handler.wfile.write(body if isinstance(body, bytes) else json.dumps(body).encode())

    return step


def reject(status, code, executed="no", retryable=True, **fields):
    return respond(status, {"error": "rejected", "code": code, "executed": executed, "retryable": retryable, **fields})


def forward(member, deliver=True):
    """Has a real member handle the request."""

    def step(handler):
        response = request(member.http, handler.command, handler.path, handler.body, dict(handler.headers))
        if deliver:
            headers = {name: value for name, value in response.headers.items() if name.lower() != "transfer-encoding"}
            respond(response.status, response.body, headers)(handler)

    return step


def disconnect(handler):
    pass


def hang(handler):
    handler.server.closing.wait()


def trickle(handler):
    respond(200, b" ")(handler)
    while not handler.server.closing.wait(0.05):
        handler.wfile.write(b" ")


def lose_power(handler):
    """Drops every packet that arrives on this connection, with a socket filter of one instruction: return 0."""
    program = ctypes.create_string_buffer(struct.pack("HBBI", 0x06, 0, 0, 0))
    handler.connection.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, struct.pack("HP", 1, ctypes.addressof(program)))
    hang(handler)
