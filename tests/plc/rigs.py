"""A program with its station, its camera and a line of parts.

The PLC's clock is the test's. It stands still while the station works, so a slow machine makes no verdict late.
"""

import contextlib
import itertools
import math
import os
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from cameras import LOGIN, WebCamera
from harness import TIMEOUT_S, wait_until
from line import BUSY, HEARTBEAT, READY, SCORE, TRIGGERS, Line, station
from links import S7, STATION_WORDS, Logix, ModbusClient, ModbusServer
from parts import RECIPES, Part, Scene, write_model
from programs import CURRENT, RELEASED, load

SCAN_MS = 10
# The time between two parts.
PERIOD_MS = 500
# The same for all parts: a change would hide a verdict that went to the wrong part.
RECIPE = 2
# The counters of OK, NOK and errors.
RESULT_COUNTS = range(TRIGGERS + 1, TRIGGERS + 4)


class WrongPass(AssertionError):
    """The program passed a bad part, or a good one on another part's verdict."""


class Rig:
    def __init__(self, name, file, link):
        self.name, self.file, self.is_released = name, file, file.parent == RELEASED
        self.program = load(file)
        self.link, self.numbers = link(self.program), itertools.count(1)
        # When the link moves next. It is infinite while the station is dead.
        self.due_ms = 0.0
        # From when on the next message is late, and by how much.
        self.lateness: Any = None

    def word(self, offset):
        return self.link.seen[offset].value

    def words(self):
        return {offset: self.word(offset) for offset in STATION_WORDS}

    def show(self, words):
        for offset, value in words.items():
            self.link.seen[offset].set(value)

    def part(self, is_bad=False):
        return Part(next(self.numbers), is_bad)

    def delay(self, after_ms, by_ms):
        self.lateness = self.program.now_ms + after_ms, by_ms

    def take_delay(self):
        if not self.lateness or self.program.now_ms < self.lateness[0]:
            return 0
        (_, by_ms), self.lateness = self.lateness, None
        return by_ms

    def check_pass(self, part):
        verdict = part.verdict_by(RECIPE)
        if verdict != ("OK", self.word(SCORE)):
            raise WrongPass(f"{self.name} passed {part}, which is {verdict}, on the score {self.word(SCORE)}")

    def lose_station(self):
        self.link.disconnect()
        self.due_ms = math.inf

    def close(self):
        self.link.close()


class Handshake(Rig):
    """The PLC triggers a station with a web camera."""

    def table(self, web, _home):
        url = web.url("snapshot", self.name, LOGIN)
        self.scene, self.has_passed = web.scenes[self.name], False
        return station(self.name, url, self.link.trigger(), RECIPES, deadline="30s")

    def scan(self):
        self.program.scan()
        if self.program["Pass"] and not self.has_passed:
            self.check_pass(self.scene.part)
            self.has_passed = True
        if self.program.now_ms >= self.due_ms:
            self.link.step()
            self.due_ms = self.program.now_ms + self.take_delay()

    def run(self, until, is_patient=False):
        """Scans at least once. A scan takes no time while the station is busy, or, if patient, while it changes no word."""
        signals = lambda: [self.word(offset) for offset in range(READY, HEARTBEAT)]
        timeout = time.monotonic() + TIMEOUT_S
        while True:
            before = signals()
            self.scan()
            is_waiting = signals() == before if is_patient else self.word(BUSY)
            if not is_waiting or self.program.now_ms < self.due_ms:
                self.program.now_ms += SCAN_MS
            if until():
                return
            assert time.monotonic() < timeout, f"{self.name} is stuck with {signals()}"

    def settle(self):
        """Ends all faults, and waits for a ready that is not left over."""
        self.program["Request"], self.due_ms, self.lateness, heartbeats = False, 0, None, set()

        def is_ready():
            heartbeats.add(self.word(HEARTBEAT))
            return len(heartbeats) > 2 and self.word(READY)

        self.run(is_ready, is_patient=True)

    def request(self, part):
        self.scene.part, self.has_passed = part, False
        self.program["Request"], self.program["Recipe"] = True, RECIPE

    def finish(self, is_patient=False, end_ms=math.inf):
        """Returns whether the requested part passed."""
        self.run(lambda: self.program["Done"] or self.program.now_ms >= end_ms, is_patient)
        self.program["Request"] = False
        self.scan()
        return self.has_passed

    def judge(self, part):
        self.request(part)
        return self.finish(is_patient=True)

    def convey(self, part):
        """The line does not wait: a part without a verdict moves on."""
        next_ms = self.program.now_ms + PERIOD_MS
        self.request(part)
        has_passed = self.finish(end_ms=next_ms - 5 * SCAN_MS)
        self.run(lambda: self.program.now_ms >= next_ms)
        return has_passed

    def restart(self, retained):
        """A power cycle, in which a bad part takes the place of the one that was there."""
        self.link.disconnect()
        self.program.restart(retained)
        # As the manual asks of a PLC that retains the variables. The Rockwell program does it itself.
        if "PASS" in retained and not self.program.is_logix:
            self.program["Request"] = False
            self.program.scan()
        self.request(self.part(is_bad=True))


class Wire(Rig):
    """The camera triggers the station. The PLC reads it every 100 ms of its clock, for which it waits one real heartbeat."""

    POLL_MS = 100
    IMAGE_MS = 60
    # A second connection, on which the test sees the station without delay.
    probe: Any = None
    heartbeat: int | None

    def table(self, _web, home):
        self.fifo, self.scene = home / f"{self.name}.images", Scene()
        self.open_camera()
        # The parts that have had no `Done`, and whether the others passed.
        self.waiting, self.passed = [], {}
        camera = {"command": ["cat", str(self.fifo)], "mode": "trigger"}
        return station(self.name, camera, self.link.trigger(), RECIPES, deadline="30s")

    def open_camera(self):
        os.mkfifo(self.fifo)
        self.pipe = os.open(self.fifo, os.O_RDWR)

    def connect(self):
        if self.probe:
            self.probe.close()
        self.probe, self.heartbeat, self.is_under_way = self.link.connect(), None, False
        self.program["Recipe"], self.due_ms, self.lateness = RECIPE, 0, None
        if self.is_released:
            self.link.out[3].set(RECIPE)
        self.link.disconnect()
        self.link.step()

    def station_words(self):
        return self.link.fetch(self.probe)

    def fire(self, part):
        results = lambda: [value for offset, value in self.station_words().items() if offset in RESULT_COUNTS]
        before, self.scene.part = results(), part
        os.write(self.pipe, self.scene.file("PNG"))
        wait_until(lambda: results() != before)

    def scan(self):
        was_done = self.program["Done"]
        self.program.scan()
        if self.program["Done"] and not (self.is_released and was_done):
            part = self.waiting.pop(0)
            self.passed[part] = self.program["Pass"]
            if self.program["Pass"]:
                self.check_pass(part)
        assert self.program["Done"] or not self.program["Pass"]
        now_ms = self.program.now_ms
        if now_ms >= self.due_ms and not self.is_under_way:
            wait_until(lambda: self.station_words()[HEARTBEAT] != self.heartbeat)
            self.link.step()
            self.heartbeat = self.station_words()[HEARTBEAT]
            self.due_ms, self.is_under_way = now_ms + self.take_delay(), True
        if now_ms >= self.due_ms:
            self.link.step()
            self.due_ms, self.is_under_way = now_ms + self.POLL_MS, False
        self.program.now_ms += SCAN_MS

    def settle(self):
        """Ends all faults. The next scan reads the station."""
        self.connect()
        for _ in range(0, PERIOD_MS, SCAN_MS):
            self.scan()

    def convey(self, part, images=None, period_ms=PERIOD_MS):
        """`images` has what the camera sends, by the time since the edge. Returns None if the part has had no `Done`."""
        images = {self.IMAGE_MS: part} if images is None else images
        self.waiting.append(part)
        for time_ms in range(0, period_ms, SCAN_MS):
            self.program["Barrier"] = time_ms < 3 * SCAN_MS
            if time_ms in images and self.due_ms < math.inf:
                self.fire(images[time_ms])
            self.scan()
        return self.passed.get(part)

    judge = convey

    def restart(self, retained):
        self.program.restart(retained)
        self.waiting.clear()
        self.connect()

    def lose_station(self):
        super().lose_station()
        # The dead member's `cat` must not take the next image.
        os.close(self.pipe)
        self.fifo.unlink()
        self.open_camera()

    def close(self):
        super().close()
        os.close(self.pipe)
        if self.probe:
            self.probe.close()


def handshakes(folder):
    rockwell = "rockwell.L5X" if folder == CURRENT else "rockwell.st"
    links = {ModbusClient: "modbus.st", ModbusServer: "modbus.st", Logix: rockwell, S7: "siemens.scl"}
    version = "current" if folder == CURRENT else "released"
    return [Handshake(f"{version}-{link.__name__.lower()}", folder / file, link) for link, file in links.items()]


def wire(name, folder):
    return Wire(name, folder / "trigger-wire.st", ModbusClient)


def each(rigs, story):
    """Runs the story on all rigs at once, since most of its time is waiting. Returns its results."""

    def run(rig):
        try:
            return story(rig)
        except BaseException as error:
            error.add_note(f"on {rig.name}")
            raise

    with ThreadPoolExecutor(len(rigs)) as threads:
        return list(threads.map(run, rigs))


def wait_for_stations(line, rigs):
    line.wait_for_models(RECIPES.values())
    for rig in rigs:
        if isinstance(rig, Handshake):
            line.wait_for_camera(rig.name)


@contextlib.contextmanager
def plant(home, rigs):
    """One member with the stations of all rigs."""
    with WebCamera() as web, contextlib.ExitStack() as stack:
        line = Line(home, [rig.table(web, home) for rig in rigs], models=write_model(home / "models"))
        stack.enter_context(line)
        # Before the member stops, which would wait for the PLCs' responses.
        for rig in rigs:
            stack.callback(rig.close)
        wait_for_stations(line, rigs)
        yield line
