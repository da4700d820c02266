"""Ports, HTTP requests and certificates for servers on this machine."""

import contextlib
import http.client
import json
import random
import socket
import ssl
import subprocess
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from .process import TIMEOUT_S

# Below the ports that the kernel gives to clients, and above the fixed ones of tests/released.
PORTS = range(20_000, 30_000)
RESERVATIONS: list[socket.socket] = []


def free_port() -> int:
    """Reserves a TCP and UDP port until this process ends, also against suites that run beside it."""
    while True:
        port = random.SystemRandom().choice(PORTS)
        with socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp, contextlib.suppress(OSError):
            tcp.bind(("127.0.0.1", port))
            udp.bind(("127.0.0.1", port))
            # An abstract socket is a lock that leaves no file behind.
            RESERVATIONS.append(socket.socket(socket.AF_UNIX))
            RESERVATIONS[-1].bind(f"\0lineside-test-port-{port}")
            return port


@dataclass(frozen=True)
class Response:
    status: int
    # Names are in lower case.
    headers: dict[str, str]
    body: bytes

    def json(self) -> Any:
        return json.loads(self.body)


def request(
    address: str,
    method: str,
    path: str,
    body: Any = None,
    headers: Mapping[str, str] | None = None,
    tls: ssl.SSLContext | None = None,
    timeout: float = 2 * TIMEOUT_S,
) -> Response:
    """Sends one request to HOST:PORT. A dict or a list is sent as JSON."""
    if tls:
        connection: http.client.HTTPConnection = http.client.HTTPSConnection(address, timeout=timeout, context=tls)
    else:
        connection = http.client.HTTPConnection(address, timeout=timeout)
    with contextlib.closing(connection):
        connection.request(method, path, json.dumps(body) if isinstance(body, dict | list) else body, headers or {})
        response = connection.getresponse()
        return Response(response.status, {name.lower(): value for name, value in response.getheaders()}, response.read())


def fetch(address: str, path: str, body: Any = None, **options: Any) -> Response | None:
    """A probe: GET, or POST with a body. Returns None unless the request succeeds. Options are those of `request`."""
    try:
        response = request(address, "GET" if body is None else "POST", path, body, timeout=5, **options)
    except (OSError, http.client.HTTPException):
        return None
    return response if response.status < 300 else None


def certificate(directory: Path) -> tuple[Path, Path]:
    """Creates a self-signed certificate for 127.0.0.1, and returns its file and that of its key."""
    files = directory / "server.pem", directory / "server.key"
    command = [
        "openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-days", "30",
        "-subj", "/CN=server", "-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=critical,CA:FALSE",
        "-out", str(files[0]), "-keyout", str(files[1]),
    ]  # fmt: skip
    subprocess.run(command, check=True, capture_output=True)
    return files
