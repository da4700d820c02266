"""A Logix controller, a Siemens PLC and a Modbus server in software, each with a client as its program."""

import socket
import struct
import sys
from typing import Any

import pylogix
import snap7
from harness import TIMEOUT_S, Process, free_port, wait_until
from pymodbus.client import ModbusTcpClient

WORDS = 64
RECIPE, RESULT_RECIPE, PART_ID = 3, 9, 22

S7_SERVER = """
import signal, sys, snap7
server = snap7.server.Server(log=False)
server.register_area(snap7.type.SrvArea.DB, 7, bytearray(2 * int(sys.argv[2])))
server.start_to(sys.argv[3], int(sys.argv[1]))
signal.pause()
"""

MODBUS_SERVER = """
import sys
from pymodbus.server import StartTcpServer
from pymodbus.simulator import DataType, SimData, SimDevice
registers = SimData(0, count=int(sys.argv[2]), values=0, datatype=DataType.REGISTERS)
StartTcpServer(SimDevice(1, [registers]), address=(sys.argv[3], int(sys.argv[1])))
"""


class SoftPlc(Process):
    """A restart clears its words. `order` is the byte order in which it keeps them."""

    order: str
    connect: Any
    read: Any
    write: Any

    def __init__(self, home, host="127.0.0.1"):
        super().__init__(home / f"{type(self).__name__}.log")
        self.host, self.port = host, free_port()

    def is_ready(self):
        with socket.socket() as probe:
            return probe.connect_ex((self.host, self.port)) == 0

    def start(self):
        super().start()
        self.client = self.connect()
        return self

    def close(self):
        self.kill()

    def wait_for(self, condition):
        return wait_until(lambda: condition(words := self.read()) and words, lambda: str(self.read()))

    def write_text(self, at, text):
        """Copies the bytes, as COP and BLKMOV do."""
        self.write(at, *struct.unpack(f"{self.order}16H", text.encode().ljust(32, b"\0")))


class Logix(SoftPlc):
    order = "<"

    def command_line(self):
        tags = [f"Line=INT[{WORDS}]", f"Wide=DINT[{WORDS}]"]
        flags = ["--no-config", "--no-udp", "--route-path", '"1/0"', "--address", f"{self.host}:{self.port}"]
        return [sys.executable, "-m", "cpppo.server.enip", *flags, *tags]

    def trigger(self, **keys):
        return {"kind": "ethernet-ip", "address": f"{self.host}:{self.port}", "tag": "Line", "timeout": "30s", **keys}

    def connect(self):
        return pylogix.PLC(self.host, port=self.port, timeout=TIMEOUT_S)

    def read(self):
        response = self.client.Read("Line[0]", WORDS)
        assert response.Status == "Success", response
        return [value & 0xFFFF for value in response.Value]

    def write(self, at, *values):
        signed = list(struct.unpack(f"{len(values)}h", struct.pack(f"{len(values)}H", *values)))
        assert self.client.Write(f"Line[{at}]", signed).Status == "Success"


class S7(SoftPlc):
    order = ">"

    def command_line(self):
        return [sys.executable, "-c", S7_SERVER, str(self.port), str(WORDS), self.host]

    def trigger(self, **keys):
        return {"kind": "s7", "address": f"{self.host}:{self.port}", "db": 7, "timeout": "30s", **keys}

    def connect(self):
        client = snap7.Client()
        client.connect(self.host, 0, 1, self.port)
        return client

    def read(self):
        return list(struct.unpack(f">{WORDS}H", self.client.db_read(7, 0, 2 * WORDS)))

    def write(self, at, *values):
        self.client.db_write(7, 2 * at, bytearray(struct.pack(f">{len(values)}H", *values)))


class Modbus(SoftPlc):
    order = ">"

    def command_line(self):
        return [sys.executable, "-c", MODBUS_SERVER, str(self.port), str(WORDS), self.host]

    def trigger(self, **keys):
        return {"kind": "modbus-client", "address": f"{self.host}:{self.port}", "timeout": "30s", **keys}

    def connect(self):
        return ModbusTcpClient(self.host, port=self.port, timeout=TIMEOUT_S, retries=0)

    def read(self):
        return self.client.read_holding_registers(0, count=WORDS).registers

    def write(self, at, *values):
        assert not self.client.write_registers(at, list(values)).isError()
