"""2,000 parts for each program of deploy/plc, and for each side of Modbus."""

import itertools
import random

import pytest
from harness import random_seed
from programs import CURRENT
from rigs import Wire, each, handshakes, plant, wire
from stories import MOMENTS, with_a_plc_restart, with_late_responses, without_faults

pytestmark = pytest.mark.full

PARTS = 2000
# The wire program needs real heartbeats, half a second of them for each part. So several stations share its parts.
WIRES = 10


@pytest.fixture(scope="module")
def rigs(tmp_path_factory):
    rigs = [*handshakes(CURRENT), *(wire(f"wire-{index}", CURRENT) for index in range(WIRES))]
    with plant(tmp_path_factory.mktemp("plant"), rigs):
        yield rigs


@pytest.fixture
def chance():
    seed = random_seed()
    return lambda rig: random.Random(f"{seed} {rig.name}")


def share(rig):
    return PARTS // WIRES if isinstance(rig, Wire) else PARTS


def test_without_faults_exactly_the_good_parts_pass(rigs, chance):
    each(rigs, lambda rig: without_faults(rig, chance(rig).choices([False, True], k=share(rig))))


def test_late_responses_pass_no_bad_part(rigs, chance):
    def story(rig):
        passed = with_late_responses(rig, share(rig), chance(rig))
        print(rig.name, "passed", passed, "of", share(rig))
        assert passed, "a program that rejects everything shows nothing"
        without_faults(rig, [False, True])

    each(rigs, story)


def test_no_restart_of_the_plc_passes_a_bad_part(rigs):
    def story(rig):
        for moment, retained in itertools.product(MOMENTS, ["nothing", "words", "all"]):
            with_a_plc_restart(rig, moment, retained)
        without_faults(rig, [False, True])

    each(rigs, story)
