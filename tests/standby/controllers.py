"""Each kind of PLC: the shipped program that it runs, and that program's way to the registers."""

import contextlib
import socketserver
import struct
import threading
import time

from harness.lan import VIRTUAL_IP
from links import STATION_WORDS, logix_response
from plcs import S7, WORDS, Modbus
from pymodbus.client import ModbusTcpClient
from pymodbus.exceptions import ModbusException


class Logix(socketserver.ThreadingTCPServer):
    """A tag behind EtherNet/IP. `tests/station` checks the protocol against cpppo, which is too slow for a pair.

    With three clients, cpppo can take 0.5 s for a poll. A member distrusts so old a response, and becomes inactive.
    """

    daemon_threads = True
    # How long each request of a member takes.
    delay_s = 0.0

    def __init__(self, _home, host):
        super().__init__((host, 0), socketserver.BaseRequestHandler)
        self.words = [0] * WORDS
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def trigger(self, **keys):
        host, port = self.socket.getsockname()
        return {"kind": "ethernet-ip", "address": f"{host}:{port}", "tag": "Line", **keys}

    def finish_request(self, request, _client_address):
        with contextlib.suppress(OSError):
            while True:
                request.sendall(logix_response(request, self.fetch, self.store))

    def fetch(self, first, count, order):
        time.sleep(self.delay_s)
        return struct.pack(f"{order}{count}H", *self.words[first : first + count])

    def store(self, first, data, order):
        time.sleep(self.delay_s)
        self.write(first, *struct.unpack(f"{order}{len(data) // 2}H", data))

    def read(self):
        return list(self.words)

    def write(self, at, *values):
        self.words[at : at + len(values)] = values

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()


class ModbusClient:
    """A PLC that polls the virtual IP. While that fails, its program sees the last words."""

    PORT = 5020

    def __init__(self, _home, host):
        self.host, self.words = host, [0] * WORDS
        self.client = ModbusTcpClient(VIRTUAL_IP, port=self.PORT, timeout=1, retries=0)

    def trigger(self, **keys):
        return {"kind": "modbus-server", "listen": f"0.0.0.0:{self.PORT}", "allow": [self.host], **keys}

    def read(self):
        try:
            written = self.client.write_registers(0, self.words[:3])
            response = self.client.read_holding_registers(STATION_WORDS.start, count=len(STATION_WORDS))
            if not written.isError() and not response.isError():
                self.words[STATION_WORDS.start : STATION_WORDS.stop] = response.registers
        except (ModbusException, OSError):
            self.client.close()
        return list(self.words)

    def write(self, at, *values):
        self.words[at : at + len(values)] = values

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.client.close()


# Each family's registers, and its file in deploy/plc.
FAMILIES = {
    "modbus": (Modbus, "modbus-redundant.st"),
    "logix": (Logix, "rockwell-redundant.L5X"),
    "s7": (S7, "siemens-redundant.scl"),
    "gige": (Modbus, "modbus-redundant.st"),
    "keepalived": (ModbusClient, "modbus.st"),
}
