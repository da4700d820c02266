"""Gives the fake camera the habits of real ones, by standing between it and the station's commands."""

import socket
import struct
import threading

from harness import TIMEOUT_S

READS, WRITES = (0x80, 0x84), (0x82, 0x86)
SUCCESS, ACCESS_DENIED = 0, 0x8006


class Relay:
    """`habit(relay, address, value)` sees each write. If it returns a status, the camera does not get that write.

    `shown` has the registers that read differently from the camera's, by address.
    """

    url = "genicam://127.0.0.2"

    def __init__(self, habit):
        self.habit, self.is_done = habit, threading.Event()
        self.shown = {}
        self.station, self.camera = (socket.socket(type=socket.SOCK_DGRAM) for _ in range(2))
        self.station.bind(("127.0.0.2", 3956))
        self.station.settimeout(0.05)
        self.camera.connect(("127.0.0.1", 3956))
        self.camera.settimeout(TIMEOUT_S)
        self.thread = threading.Thread(target=self.serve, daemon=True)

    def forward(self, packet):
        self.camera.send(packet)
        return self.camera.recv(2048)

    def read(self, address):
        return int.from_bytes(self.forward(struct.pack(">BBHHHI", 0x42, 1, READS[0], 4, 1, address))[8:12], "big")

    def write(self, address, value):
        self.forward(struct.pack(">BBHHHII", 0x42, 1, WRITES[0], 8, 1, address, value))

    def serve(self):
        while not self.is_done.is_set():
            try:
                packet, peer = self.station.recvfrom(2048)
            except TimeoutError:
                continue
            command, _, number = struct.unpack_from(">HHH", packet, 2)
            status = self.habit(self, *struct.unpack_from(">II", packet, 8)) if command in WRITES else None
            if status is not None:
                self.station.sendto(struct.pack(">HHHHI", status, command + 1, 4, number, 1), peer)
            elif command in READS + WRITES:
                response = self.forward(packet)
                if command in READS and (shown := self.shown.get(int.from_bytes(packet[8:12], "big"))) is not None:
                    response = response[:-4] + shown.to_bytes(4, "big")
                self.station.sendto(response, peer)

    def __enter__(self):
        self.thread.start()
        return self

    def __exit__(self, *_):
        self.is_done.set()
        self.thread.join()
        self.station.close()
        self.camera.close()
