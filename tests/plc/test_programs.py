"""The programs of deploy/plc and of 0.4.0 against stations: over Modbus as client and as server, EtherNet/IP and S7."""

import math
import random
import time

import pytest
from harness import TIMEOUT_S
from line import HEARTBEAT, RESULT, TRIGGER, TRIGGERS
from programs import CURRENT, RELEASED
from rigs import Handshake, Wire, WrongPass, each, handshakes, plant, wait_for_stations, wire
from stories import with_a_plc_restart, with_late_responses, without_faults

# The timeout of the handshakes.
TIMEOUT_MS = 1500


@pytest.fixture(scope="module")
def everything(tmp_path_factory):
    rigs = [*handshakes(CURRENT), *handshakes(RELEASED), wire("current-wire", CURRENT), wire("released-wire", RELEASED)]
    with plant(tmp_path_factory.mktemp("plant"), rigs) as line:
        yield line, {rig.name: rig for rig in rigs}


@pytest.fixture
def rigs(everything):
    return everything[1]


def except_for(rigs, name):
    return [rig for rig in rigs.values() if rig.name != name]


def test_exactly_the_good_parts_pass_while_numbers_and_counters_wrap(rigs):
    def story(rig):
        if isinstance(rig, Handshake):
            rig.settle()
            rig.program["Number"] = 32765
            without_faults(rig, [True, False, False, True])
            assert rig.program["Number"] == 2
            return
        # An INT turns negative after 32767, and the register returns to 0 after 65535.
        for last in [32767, 65535]:
            rig.link.offsets = {}
            rig.connect()
            words = rig.station_words()
            rig.link.offsets = {TRIGGERS: last - words[TRIGGERS], HEARTBEAT: last - 7 - words[HEARTBEAT]}
            without_faults(rig, [False, True])
            assert rig.word(TRIGGERS) % 65536 == (last + 2) % 65536

    each(rigs.values(), story)


def test_late_responses_pass_no_bad_part(rigs):
    def story(rig):
        with_late_responses(rig, 6, random.Random(1))
        without_faults(rig, [False])

    each(except_for(rigs, "released-wire"), story)


def test_an_ok_that_comes_after_the_timeout_does_not_pass_the_next_part(rigs):
    def story(rig):
        rig.settle()
        timeout = time.monotonic() + TIMEOUT_S
        rig.request(rig.part())
        rig.run(lambda: rig.link.out[TRIGGER].value, is_patient=True)
        ready = rig.words()
        # The station's next words are held back, so the program goes on seeing ready.
        while not rig.word(RESULT):
            rig.link.step()
            assert time.monotonic() < timeout
        ok, rig.due_ms = rig.words(), math.inf
        assert ok[RESULT] == 1
        rig.show(ready)
        assert not rig.finish()
        rig.request(rig.part(is_bad=True))
        rig.run(lambda: rig.link.out[TRIGGER].value)
        rig.show(ok)
        rig.due_ms = 0
        assert not rig.finish()

    each([rig for rig in rigs.values() if isinstance(rig, Handshake)], story)


def ok_of_the_part_before(rig):
    rig.delay(after_ms=100, by_ms=720)
    rig.convey(rig.part())
    rig.convey(rig.part(is_bad=True))


def ok_of_the_part_before_and_an_ignored_trigger(rig):
    rig.delay(after_ms=100, by_ms=450)
    rig.convey(rig.part())
    rig.convey(rig.part(is_bad=True), images={})


def ok_of_an_image_too_many(rig):
    rig.delay(after_ms=0, by_ms=380)
    part = rig.part(is_bad=True)
    rig.convey(part, images={0: rig.part(), rig.IMAGE_MS: part})


@pytest.mark.parametrize("late", [ok_of_the_part_before, ok_of_the_part_before_and_an_ignored_trigger, ok_of_an_image_too_many])
def test_a_late_ok_deceives_only_the_released_wire_program(rigs, late):
    def story(rig):
        rig.settle()
        if rig.is_released:
            with pytest.raises(WrongPass):
                late(rig)
        else:
            late(rig)

    each([rigs["current-wire"], rigs["released-wire"]], story)


def test_two_parts_in_one_window_are_rejected_one_by_one(rigs):
    rig = rigs["current-wire"]
    rig.settle()
    first, second, third = rig.part(), rig.part(), rig.part()
    # With the first image missing, the counter is as for one part.
    rig.convey(first, images={}, period_ms=350)
    rig.convey(second)
    rig.convey(third)
    assert [rig.passed[part] for part in [first, second, third]] == [False, False, True]


@pytest.mark.parametrize(("moment", "retained"), [("triggered", "nothing"), ("result", "words"), ("passed", "all")])
def test_a_plc_that_restarts_passes_no_part_on_the_verdict_from_before(rigs, moment, retained):
    def story(rig):
        if rig.name == "released-logix" and retained != "nothing":
            with pytest.raises(WrongPass):
                with_a_plc_restart(rig, moment, retained)
        else:
            with_a_plc_restart(rig, moment, retained)
        without_faults(rig, [False])

    each(except_for(rigs, "released-wire"), story)


def test_a_dead_station_passes_no_part_and_a_restarted_one_the_good_parts(everything):
    line, rigs = everything[0], everything[1].values()

    def while_dead(rig):
        rig.lose_station()
        if isinstance(rig, Wire):
            assert rig.convey(rig.part()) is False
            return
        start_ms = rig.program.now_ms
        rig.request(rig.part())
        assert not rig.finish()
        assert TIMEOUT_MS <= rig.program.now_ms - start_ms < TIMEOUT_MS + 100

    def once_back(rig):
        if isinstance(rig, Wire):
            rig.connect()
            assert rig.convey(rig.part(is_bad=True)) is False
        else:
            rig.due_ms = 0
            rig.request(rig.part(is_bad=True))
            assert not rig.finish()
        without_faults(rig, [False])

    each(rigs, lambda rig: without_faults(rig, [False]))
    line.kill()
    try:
        each(rigs, while_dead)
    finally:
        line.start()
        wait_for_stations(line, rigs)
    each(rigs, once_back)
