"""What a station adds with each protocol of a PLC, and to a GigE camera's frame: `just bench station`.

The PLCs are pymodbus, cpppo and python-snap7, and a relay records the time of each message. The added time starts when a poll is
due, and ends with the request that writes the result. It excludes the inspection and the PLC's response times. Records are kept
in `TMPDIR`, so point that at the disk to measure.
"""

import argparse
import contextlib
import json
import multiprocessing
import socket
import struct
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

import numpy as np
from cameras import LOGIN, WebCamera
from fake_camera import SENSOR_WIDTH, URL, FakeCamera
from harness import Member, free_port, request
from line import PART, PROGRAM, READY, RESULT, RESULT_PART, TRIGGER, Line, Plc, PlcServer, modbus_client, serves, station
from parts import Part, Scene, write_model
from plcs import S7, Logix

WARM_UP = 20
POLL_MS = 10
# Longer than a part takes, so that the PLC's program does not compete with the station for the PLC.
PAUSE_S = 0.06
# Above every counter, so that a part's number is found in the messages.
FIRST_NUMBER = 20_000
SENSOR = (2448, 2048)
# As five open pages ask for live images.
LIVE_PAUSE_S = 0.2
# The offset at which the PLC selects a block.
SELECTED = 4


@dataclass(frozen=True)
class Exchange:
    """A request and its response, with their times in milliseconds."""

    request: bytes
    response: bytes
    sent: float
    answered: float


def relay(listener: socket.socket, port: int, log: Connection) -> None:
    """Times one connection. A station has one request under way, and loopback does not split so short a message."""
    exchanges = []
    # A station that stops during a poll resets the connection.
    stop = contextlib.suppress(ConnectionError)
    with listener.accept()[0] as client, socket.create_connection(("127.0.0.1", port)) as plc, stop:
        while request := client.recv(4096):
            sent = time.perf_counter()
            plc.sendall(request)
            response = plc.recv(4096)
            exchanges.append(Exchange(request, response, sent * 1000, time.perf_counter() * 1000))
            client.sendall(response)
    log.send(exchanges)


class LargeScene(Scene):
    """Files of 1 MB, as a camera of 5 megapixels sends them. Comments make them so large."""

    def file(self, form: str = "JPEG") -> bytes:
        file: bytes = super().file(form)
        return file[:2] + (b"\xff\xfe\xff\xff" + bytes(0xFFFF - 2)) * 16 + file[2:]


def watch(address: str, key: str, images: Any) -> None:
    """Asks what a station's page asks, and counts the images."""
    headers, after = {"X-Api-Key": key}, ""
    while True:
        response = request(address, "GET", f"/v1/stations/belt/image{after}", headers=headers)
        if response.status == 200:
            after, images.value = f"?after={response.headers['x-lineside-frame']}", images.value + 1
        for path in ["/v1/stations", "/v1/records?station=belt&limit=8"]:
            request(address, "GET", path, headers=headers)
        time.sleep(LIVE_PAUSE_S)


class ModbusProgram:
    order = ">"

    def __init__(self, plc: Any, port: int) -> None:
        self.plc, self.port, self.read = plc, port, plc.read

    def trigger(self) -> Any:
        return modbus_client(self.port)

    def write(self, at: int, *values: int) -> None:
        self.plc.client.write_registers(at, list(values))


@contextlib.contextmanager
def modbus(_home: Path) -> Iterator[ModbusProgram]:
    with PlcServer() as server, Plc(server.port) as plc:
        yield ModbusProgram(plc, server.port)


def added_ms(log: list[Exchange], order: str, number: int, total_ms: float, is_atomic: bool) -> tuple[float, float]:
    """From the poll that was due to the result's request: the station's time outside the inspection, and the PLC's."""
    edge = next(at for at, one in enumerate(log) if struct.pack(f"{order}3H", 1, 0, number) in one.response)
    data = next(at for at in range(edge, len(log)) if struct.pack(f"{order}2H", number, 0) in log[at].request)
    start, result = (edge, data) if is_atomic else (edge + 1, data + 1)
    poll = next(one for one in reversed(log[:edge]) if len(one.request) == len(log[edge].request))
    due = max(poll.sent + POLL_MS, log[edge - 1].answered)
    judged = log[start].answered + total_ms
    spans = [(min(due, log[edge].sent), log[start].answered), (judged, log[result].sent)]
    peer = sum(max(0, min(one.answered, end) - max(one.sent, begin)) for begin, end in spans for one in log[edge:result])
    return sum(end - begin for begin, end in spans) - peer, peer


def show(name: str, values: Any) -> None:
    median, p99, most = np.percentile(values, [50, 99, 100])
    print(f"  {name:<22} p50 {median:6.2f} ms  p99 {p99:6.2f} ms  max {most:6.2f} ms", flush=True)


@contextlib.contextmanager
def alone(home: Path, models: Path, table: str) -> Iterator[Any]:
    with Line(home, [table], models=models) as line:
        yield line


@contextlib.contextmanager
def with_standby(home: Path, models: Path, table: str) -> Iterator[Any]:
    with Line(home, [], models=models) as line:
        standby = Member(home, "weld", models=models, binary=PROGRAM)
        standby.join_token = line.command("token", "create")["token"]
        with standby:
            line.wait_until(lambda: all(serves(at, name, ["reader"]) for at in [line, standby] for name in ["line", "weld"]))
            (home / "pushed.toml").write_text(table)
            line.command("config", "push", home / "pushed.toml")
            line.wait_until(lambda: line.station("belt").get("standby", {}).get("ready"))
            yield line


def protocol(
    home: Path, models: Path, family: Callable[[Path], Any], parts: int, is_watched: bool = False, has_standby: bool = False
) -> None:
    def wait_for(condition: Callable[[list[int]], object]) -> list[int]:
        for _ in range(1000):
            time.sleep(PAUSE_S)
            if condition(words := plc.read()):
                return list(words)
        raise TimeoutError(words)

    ours, theirs = multiprocessing.Pipe()
    processes = multiprocessing.get_context("spawn")
    images, viewer = processes.Value("i", 0), None
    with family(home) as plc, WebCamera() as web, socket.create_server(("127.0.0.1", port := free_port())) as listener:
        processes.Process(target=relay, args=[listener, plc.port, theirs], daemon=True).start()
        trigger = plc.trigger() | {"address": f"127.0.0.1:{port}", "poll": f"{POLL_MS}ms"}
        totals, keys = {}, {}
        if has_standby:
            # The relay times only the active member.
            trigger["standby_address"], keys["standby"] = f"127.0.0.1:{plc.port}", "weld"
            plc.write(SELECTED, 1)
        table = station("belt", web.url("snapshot", "belt", LOGIN), trigger, record=True, **keys)
        with (with_standby if has_standby else alone)(home, models, table) as line:
            line.wait_for_models(["reader"])
            line.wait_for_camera("belt")
            if is_watched:
                web.scenes["belt"] = LargeScene()
                key = line.command("keys", "create", "--name", "viewer", "--role", "operator")["key"]
                viewer = processes.Process(target=watch, args=[line.http, key, images], daemon=True)
                viewer.start()
            for number in range(FIRST_NUMBER, FIRST_NUMBER + WARM_UP + parts):
                wait_for(lambda words: words[READY])
                plc.write(PART, number)
                plc.write(TRIGGER, 1)
                words = wait_for(lambda words: words[RESULT])
                assert (words[RESULT], words[RESULT_PART]) == (1, number), words
                totals[number] = line.station("belt")["last"]["total_ms"]
                plc.write(TRIGGER, 0, 1)
                wait_for(lambda words: not words[RESULT])
                plc.write(TRIGGER, 0, 0)
            if viewer:
                viewer.terminate()
                assert images.value > parts / 4, "the live view had no images"
        log = ours.recv()
    is_atomic = trigger["kind"] == "modbus-client"
    times = [added_ms(log, plc.order, number, total, is_atomic) for number, total in totals.items()][WARM_UP:]
    beside = f", beside {images.value} live images" if is_watched else ", with a standby" if has_standby else ""
    print(f"{parts} triggers with kind = {trigger['kind']}{beside}")
    show("added", [added for added, _ in times])
    show("the PLC's responses", [peer for _, peer in times])


def handover(home: Path, models: Path, parts: int) -> None:
    """From Aravis's complete frame in the child to the whole image in the member, by the member's log."""
    with FakeCamera() as camera:
        camera.ask("write", SENSOR_WIDTH, SENSOR[0])
        line = Line(home, [station("gige", {"url": URL, "region": [0, 0, *SENSOR]})], models=models)
        line.settings["LINESIDE__LOG__LEVEL"] = "info,lineside_station_camera=debug"
        with line:
            line.wait_for_models(["reader"])
            line.wait_for_camera("gige")
            results = []
            for number in range(WARM_UP + parts):
                camera.show(Part(number))
                results.append(line.trigger("gige"))
    rows = [json.loads(row) for row in line.log_file.read_text().splitlines() if "handover_us" in row]
    judged = [result["inference_ms"] for result in results[WARM_UP:] if result["result"] == "OK"]
    print(f"{parts} Mono8 frames of {SENSOR[0]} x {SENSOR[1]} pixels, {len(judged)} of them complete")
    show("child to member", [int(row["handover_us"]) / 1000 for row in rows[WARM_UP:]])
    show("resizing and the model", judged)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", choices=["plcs", "genicam"])
    parser.add_argument("--plc", choices=["modbus", "Logix", "S7"], help="of the PLCs, only this one")
    parser.add_argument("--parts", type=int, default=300)
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        home = Path(directory)
        models = write_model(home / "models")
        if arguments.only != "genicam":
            for family in [modbus, Logix, S7]:
                if arguments.plc in (None, family.__name__):
                    protocol(home / family.__name__, models, family, arguments.parts)
            if arguments.plc in (None, "modbus"):
                protocol(home / "watched", models, modbus, arguments.parts, is_watched=True)
        if arguments.only != "plcs":
            handover(home, models, arguments.parts)


if __name__ == "__main__":
    main()
