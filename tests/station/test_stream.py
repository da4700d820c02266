"""A whole line: an RTSP camera, a PLC on each side of Modbus, and nodes that fail."""

import contextlib
import os
import random
import signal
import time
from urllib.parse import quote

import pytest
from cameras import PASSWORD, SECRET, USER, Relay, Stream
from harness import free_port, random_seed, wait_until
from harness.engineer import Engineer
from line import Line, Plc, PlcServer, children, has_ended, join, modbus_client, modbus_server, serves, station
from parts import Part
from records import Records, bits_shown

TRIGGERS = int(os.environ.get("LINESIDE_STATION_TRIGGERS", 60))
# Far above the age of a frame, also while other suites keep the cores busy: an older frame shows the part before.
CAMERA_DELAY_S = 0.4
DAMAGED_IMAGE = 15


@pytest.fixture(scope="module")
def stream(tmp_path_factory):
    with Relay(tmp_path_factory.mktemp("relay")) as relay, Stream(relay) as stream:
        yield stream


class Conveyor:
    """Moves parts past two stations, and checks every result."""

    def __init__(self, line, stream, plcs):
        self.line, self.stream, self.plcs, self.results = line, stream, plcs, []

    def trigger(self, part):
        for plc in self.plcs:
            plc.trigger(part.number)

    def check(self, part):
        results = [plc.take_result() for plc in self.plcs]
        self.results += results
        for result in results:
            assert result.part == part.number, (part, result)
            assert result.verdict[0] == "error" if result.error else result.verdict == part.verdict, (part, result)
        return results

    def inspect(self, part):
        """Returns whether both stations gave a verdict."""
        self.stream.show(part)
        self.trigger(part)
        if has_error := any(result.error for result in self.check(part)):
            self.wait_for_cameras()
        return not has_error

    def wait_for_cameras(self):
        for name in ["server", "client"]:
            self.line.wait_for_camera(name)

    def freeze(self, good, bad):
        """The relay holds back images of a good part, and releases them when the stations wait for the bad one after it."""
        self.stream.show(good)
        self.stream.relay.popen.send_signal(signal.SIGSTOP)
        try:
            time.sleep(0.4)
            self.stream.scene.part = bad
            self.trigger(bad)
            time.sleep(2 * CAMERA_DELAY_S)
        finally:
            self.stream.relay.popen.send_signal(signal.SIGCONT)
        self.check(bad)
        self.wait_for_cameras()


def test_every_verdict_belongs_to_its_part_while_a_node_dies_and_the_camera_freezes(stream, models, tmp_path):
    defects = random.Random(random_seed())
    parts = [Part(number, defects.random() < 0.4) for number in range(1, TRIGGERS // 2 + 1)]
    third, port = len(parts) // 3, free_port()
    with contextlib.ExitStack() as stack:
        registers = stack.enter_context(PlcServer())
        locked = {"url": stream.relay.url("locked"), "user": USER, "password_file": "camera.key"}
        delay = f"{round(CAMERA_DELAY_S * 1000)}ms"
        stations = [
            station("server", stream.relay.url("open"), modbus_server(port), camera_delay=delay, record=True),
            station("client", locked, modbus_client(registers.port), camera_delay=delay, record=True),
        ]
        line = stack.enter_context(Line(tmp_path, stations, role="gateway", detecting=True).secret("camera.key", PASSWORD))
        first = stack.enter_context(join(line, "first", models))
        line.wait_for_models(["reader"])
        conveyor = Conveyor(line, stream, [stack.enter_context(Plc(at)) for at in [port, registers.port]])
        conveyor.wait_for_cameras()

        before = [conveyor.inspect(part) for part in parts[:third]]
        stack.enter_context(join(line, "second", models))
        line.wait_until(lambda: serves(line, "second", ["reader"]))
        # The only node that has inferred so far dies with a part under way.
        stream.show(parts[third])
        conveyor.trigger(parts[third])
        first.kill()
        conveyor.check(parts[third])
        between = [conveyor.inspect(part) for part in parts[third + 1 : 2 * third]]
        conveyor.freeze(Part(0), Part(parts[2 * third].number, is_bad=True))
        after = [conveyor.inspect(part) for part in parts[2 * third + 1 :]]

        # Errors are safe, and a busy machine causes some. A station that gives nothing else is of no use.
        errors = [result for result in conveyor.results if result.error]
        print(len(conveyor.results), "triggers; errors:", errors)
        assert all(sum(verdicts) > len(verdicts) / 2 for verdicts in [before, between, after]), errors
        assert DAMAGED_IMAGE not in [result.error for result in errors], "no frame was lost"
        records = Records.with_new_key(line)
        for name, results in [("server", conveyor.results[::2]), ("client", conveyor.results[1::2])]:
            words = [result.verdict[0] for result in results]
            counts = {"ok": words.count("OK"), "nok": words.count("NOK"), "errors": words.count("error")}
            assert line.station(name)["counts"] == {"triggers": len(parts), "missed": 0, **counts}
            assert_each_has_its_record(results, records, name)
        running = line.wait_until(lambda: children(line))
    wait_until(lambda: all(map(has_ended, running)))


def assert_each_has_its_record(results, records, name):
    kept = records.wait_for(len(results), station=name, limit=1000)
    for result, record in zip(results, reversed(kept), strict=True):
        word, score = result.verdict
        assert (record["part"], record["verdict"]) == (str(result.part), word.lower()), (result, record)
        assert record["error"] if result.error else round(record["score"] * 1000) == score, (result, record)
        if word == "NOK":
            assert bits_shown(records.image(record)) == Part(result.part, is_bad=True).bits, record


def test_ffmpeg_shows_no_password_and_ends_when_its_member_is_killed(stream, models, tmp_path):
    stations = [
        station("right", stream.relay.url("locked", f"{USER}:{quote(PASSWORD)}@"), camera_delay="100ms"),
        station("wrong", stream.relay.url("locked", f"{USER}:{SECRET}-old@"), camera_delay="100ms"),
    ]
    stream.show(Part(7, is_bad=True))
    with Line(tmp_path, stations, models=models) as line:
        assert line.inspect("right") == ("NOK", 508)
        line.wait_for_problem("401")
        running = line.wait_until(lambda: children(line))
        shown = [running, line.rpc("stations.list"), line.trigger("wrong"), line.run("status"), line.run("config", "show")]
        line.kill()
    assert SECRET not in str(shown) + line.log_file.read_text()
    wait_until(lambda: all(map(has_ended, running)))


def test_an_engineer_sees_the_stream_before_there_is_a_station(stream, tmp_path):
    settings = {"name": "new", "member": "line", "camera": stream.relay.url("locked"), "camera_user": USER, "camera_delay": "1ms"}
    with Line(tmp_path, []) as line:
        engineer = Engineer(line)
        line.wait_until(lambda: b"camera_login" in engineer.test(settings, password="wrong").body)
        stream.show(part := Part(300))
        test = lambda: engineer.test(settings, password=PASSWORD)
        line.wait_until(lambda: (got := test()).status == 200 and bits_shown(got.body) == part.bits)
