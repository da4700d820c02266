"""Members that run stations, and the PLC beside them."""

import asyncio
import contextlib
import json
import os
import threading
import time
from dataclasses import dataclass
from pathlib import Path

from harness import BINARY, TIMEOUT_S, Member, free_port
from pymodbus.client import ModbusTcpClient
from pymodbus.server import ModbusTcpServer
from pymodbus.simulator import DataType, SimData, SimDevice

PROGRAM = os.environ.get("BINARY") or BINARY

# The register map of the manual.
TRIGGER, ACKNOWLEDGE, PART = range(3)
READY, BUSY, RESULT, RESULT_PART, ERROR, SCORE, HEARTBEAT, TRIGGERS = range(10, 18)
REGISTERS = 22
RESULTS = [None, "OK", "NOK", "error"]


def station(name, camera, trigger=None, recipes=None, **keys):
    """A `[[stations]]` table of the member `line`. `camera` is a URL, or the camera's keys."""
    camera = camera if isinstance(camera, dict) else {"url": camera}
    models = {f"recipes.{number}": model for number, model in recipes.items()} if recipes else {"model": "reader"}
    keys = {"name": name, "member": "line", **models, "deadline": "10s", **keys}
    keys |= {"camera" if key == "url" else f"camera_{key}": value for key, value in camera.items()}
    if camera.get("url", "").startswith("http"):
        keys.setdefault("camera_delay", "0s")
    keys |= {f"trigger.{key}": value for key, value in (trigger or {}).items()}
    return "[[stations]]\n" + "".join(f"{key} = {json.dumps(value)}\n" for key, value in keys.items())


class Line(Member):
    """The member that runs the stations of its settings file."""

    def __init__(self, home, stations, **options):
        file = home / "line.toml"
        super().__init__(home, "line", binary=PROGRAM, settings={"LINESIDE_CONFIG": str(file)}, **options)
        file.write_text("\n".join(stations))

    def secret(self, name, text):
        for folder in [self.data_dir, self.data_dir / "secrets"]:
            folder.mkdir(mode=0o700, exist_ok=True)
        (self.data_dir / "secrets" / name).write_text(text + "\n")
        return self

    def station(self, name):
        """A probe: the status of a station, or an empty dict."""
        return next((row for row in self.rpc("stations.list").get("stations", []) if row["name"] == name), {})

    def wait_for_camera(self, name):
        self.wait_until(lambda: self.station(name).get("camera", {}).get("up"))

    def wait_for_problem(self, words):
        self.wait_until(lambda: words in self.run("stations", "--json").stdout)

    def trigger(self, name, part=None):
        return self.call(f"/v1/stations/{name}/trigger", {} if part is None else {"part": part})

    def inspect(self, name):
        """The first verdict of a station. A busy machine can stall a stream, which is an error and worth another trigger."""
        self.wait_for_camera(name)
        return self.wait_until(lambda: (result := self.trigger(name))["result"] != "error" and verdict(result))


def join(line, name, models, role="node"):
    node = Member(line.data_dir.parent, name, role=role, models=models, binary=PROGRAM, detecting=line.detecting)
    node.join_token = line.command("token", "create")["token"]
    return node


def serves(line, name, models):
    """Whether this node has loaded all of these models: they become ready one by one."""
    rows = [row.get("member") or {} for row in line.rpc("cluster.members").get("members", []) if row["name"] == name]
    ready = {model["name"] for row in rows for model in row.get("models", []) if model["state"] == "READY"}
    return ready >= set(models)


def children(member):
    """The command lines of a member's child processes, by their directories in /proc."""
    found = {}
    for file in Path(f"/proc/{member.popen.pid}/task").glob("*/children"):
        with contextlib.suppress(OSError):
            found |= {Path("/proc", pid): Path("/proc", pid, "cmdline").read_text() for pid in file.read_text().split()}
    return found


def has_ended(process):
    try:
        return not (process / "cmdline").read_text()
    except OSError:
        return True


def verdict(result):
    assert result["error"] is None, result
    return result["result"], round(result["score"] * 1000)


@dataclass(frozen=True)
class Result:
    part: int
    verdict: tuple
    error: int


class Plc:
    """The PLC's program. Its registers are at a Modbus server: the station's, or its own."""

    def __init__(self, port, source="127.0.0.1"):
        self.client = ModbusTcpClient("127.0.0.1", port=port, source_address=(source, 0), timeout=TIMEOUT_S, retries=0)

    def read(self):
        return self.client.read_holding_registers(0, count=REGISTERS).registers

    def write(self, *values):
        assert not self.client.write_registers(TRIGGER, list(values)).isError()

    def wait_for(self, condition):
        deadline = time.monotonic() + TIMEOUT_S
        while not condition(registers := self.read()):
            assert time.monotonic() < deadline, registers
            time.sleep(0.005)
        return registers

    def trigger(self, number):
        self.write(0, 0, 0)
        self.wait_for(lambda registers: registers[READY])
        self.write(1, 0, number)

    def take_result(self):
        registers = self.wait_for(lambda registers: registers[RESULT])
        self.write(0, 1)
        self.wait_for(lambda registers: not registers[RESULT])
        return Result(registers[RESULT_PART], (RESULTS[registers[RESULT]], registers[SCORE]), registers[ERROR])

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.client.close()


class PlcServer:
    """The registers of a PLC that a station polls."""

    def __init__(self, has_inputs=False):
        self.has_inputs = has_inputs
        self.port, self.loop = free_port(), asyncio.new_event_loop()
        self.thread = threading.Thread(target=self.loop.run_forever, daemon=True)

    async def listen(self):
        registers = lambda: [SimData(0, count=REGISTERS, values=0, datatype=DataType.REGISTERS)]
        bits = lambda: [SimData(0, values=False, datatype=DataType.BITS)]
        device = SimDevice(1, (bits(), bits(), registers(), registers()) if self.has_inputs else registers())
        self.server = ModbusTcpServer(device, address=("127.0.0.1", self.port))
        await self.server.serve_forever(background=True)

    def set_inputs(self, *values):
        """As the PLC's program does: no Modbus function writes them."""
        asyncio.run_coroutine_threadsafe(self.server.async_setValues(1, 4, TRIGGER, list(values)), self.loop).result(TIMEOUT_S)

    def __enter__(self):
        self.thread.start()
        asyncio.run_coroutine_threadsafe(self.listen(), self.loop).result(TIMEOUT_S)
        return self

    def __exit__(self, *_):
        asyncio.run_coroutine_threadsafe(self.server.shutdown(), self.loop).result(TIMEOUT_S)
        self.loop.call_soon_threadsafe(self.loop.stop)
        self.thread.join()


def modbus_server(port):
    return {"kind": "modbus-server", "listen": f"127.0.0.1:{port}", "allow": ["127.0.0.1"], "timeout": "30s"}


def modbus_client(port):
    return {"kind": "modbus-client", "address": f"127.0.0.1:{port}", "timeout": "30s"}
