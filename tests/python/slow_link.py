"""A TCP link of 1 Mbit/s."""

import contextlib
import socket
import socketserver
import threading
import time
from typing import Any

BYTES_PER_SECOND = 125_000


class SlowLink(socketserver.ThreadingTCPServer):
    """Forwards each connection to its `port` to the given one, on loopback."""

    daemon_threads = True

    def __init__(self, port: int) -> None:
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        # Loopback's own buffers and segments would hold half a minute.
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 32 << 10)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1400)
        self.target, self.port = port, self.server_address[1]
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def finish_request(self, request: Any, _: Any) -> None:
        with socket.create_connection(("127.0.0.1", self.target)) as server:
            threading.Thread(target=self.carry, args=[server, request], daemon=True).start()
            self.carry(request, server)

    def carry(self, source: socket.socket, target: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(8192):
                time.sleep(len(data) / BYTES_PER_SECOND)
                target.sendall(data)
            target.shutdown(socket.SHUT_WR)

    def server_close(self) -> None:
        self.shutdown()
        super().server_close()
