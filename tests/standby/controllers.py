"""Each kind of PLC: the shipped program that it runs, and that program's way to the registers."""

import json
import re
import sys

from harness.lan import VIRTUAL_IP
from links import STATION_WORDS
from plcs import S7, WORDS, Logix, Modbus
from pymodbus.client import ModbusTcpClient
from pymodbus.exceptions import ModbusException


class PrintingLogix(Logix):
    """A request takes cpppo about 10 ms, so the program learns the words from the writes that it prints."""

    def command_line(self):
        return [sys.executable, "-u", *super().command_line()[1:], "--print"]

    def start(self):
        self.words, self.offset = [0] * WORDS, 0
        return super().start()

    def trigger(self, **keys):
        return super().trigger(poll="40ms", **keys)

    def read(self):
        with self.log_file.open("rb") as log:
            log.seek(self.offset)
            text = log.read()
        text = text[: text.rfind(b"\n") + 1]
        self.offset += len(text)
        for first, values in re.findall(rb"Line\[ *(\d+)-\d+ *\] <= (\[.*?\])", text):
            for at, value in enumerate(json.loads(values), int(first)):
                self.words[at] = value & 0xFFFF
        return list(self.words)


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
    "logix": (PrintingLogix, "rockwell-redundant.L5X"),
    "s7": (S7, "siemens-redundant.scl"),
    "gige": (Modbus, "modbus-redundant.st"),
    "keepalived": (ModbusClient, "modbus.st"),
}
