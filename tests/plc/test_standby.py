"""The redundant programs with two real state machines, in simulated time."""


import pytest
from harness import random_seed
from programs import CURRENT, load
from simulation import RETAINED, SCAN_MS, BadPartPassed, ForeignVerdict, LineStopped, Plant, has_verdict, state_machines

FILES = ["modbus-redundant.st", "rockwell-redundant.L5X", "siemens-redundant.scl"]


@pytest.fixture(scope="module")
def call():
    with state_machines() as call:
        yield call


@pytest.fixture(params=FILES)
def program(request):
    return load(CURRENT / request.param)


def running(program, call):
    plant = Plant(program, call, seed=1)
    plant.recover()
    plant.run(300)
    return plant


@pytest.fixture
def plant(program, call):
    return running(program, call)


def test_the_rules_hold_through_faults(program, call):
    first = random_seed()
    for seed in range(first, first + 2):
        Plant(program, call, seed).suffer(episodes=4)


@pytest.mark.full
def test_the_rules_hold_with_many_seeds(program, call):
    first = random_seed()
    for seed in range(first, first + 60):
        print("seed", seed)
        Plant(program, call, seed).suffer(episodes=8)


def lose_the_active_member(plant, fault):
    lost = plant.active
    setattr(lost, fault, True)
    plant.recover(within_ms=2000)
    assert plant.standby is lost


def test_the_standby_takes_over_within_two_seconds_and_stays(plant):
    for count, fault in enumerate(["is_dead", "is_frozen", "is_cut_off", "is_blind"], 1):
        lose_the_active_member(plant, fault)
        plant.repair()
        plant.run(1200)
        assert plant.switches == count


def test_a_planned_switch_loses_no_part_and_needs_a_willing_standby(plant):
    for count in range(1, 5):
        leaving = plant.active
        leaving.hands_over = True
        plant.run(500)
        assert (plant.standby, plant.switches) == (leaving, count)
        leaving.hands_over = False
    plant.standby.hands_over = True
    plant.run(100)
    plant.active.hands_over = True
    plant.run(500)
    assert plant.switches == 4 and all(part.verdict for part in plant.parts)


def test_members_that_fail_only_when_active_do_not_flap(plant):
    for _ in range(150):
        plant.active.is_blind, plant.standby.is_blind = True, False
        plant.scan()
    assert plant.switches == 1


def miss_a_change(plant, restarts=False):
    plant.change_models(reaches_standby=False, restarts=restarts)
    plant.active.is_dead = True
    plant.run(1000)


@pytest.mark.parametrize("restarts", [False, True])
def test_a_standby_that_missed_a_change_needs_a_confirmation(plant, restarts):
    miss_a_change(plant, restarts)
    plant.restart_plc(RETAINED)
    plant.run(1200)
    assert plant.switches == 0
    plant.version, plant.standby.is_confirmed = plant.standby.version, True
    plant.part = None
    plant.recover(within_ms=2000)


def test_a_plc_without_its_hash_waits_while_the_members_differ_but_not_for_an_absent_one(plant):
    lose_the_active_member(plant, "is_frozen")
    plant.repair()
    plant.change_models(reaches_standby=False)
    stale, current = plant.members
    plant.restart_plc([])
    first = len(plant.parts)
    plant.run(4500)
    assert {part.verdict for part in plant.parts[first:]} == {None}
    current.is_confirmed = True
    plant.recover(within_ms=2500)
    assert plant.active is current

    current.is_confirmed, stale.is_dead = False, True
    plant.restart_plc([])
    plant.recover(within_ms=6000)


def test_the_part_identifier_goes_to_the_selected_block(plant):
    plant.out[22].set(0x4142)
    plant.out[37].set(0x4344)
    lose_the_active_member(plant, "is_dead")
    assert [plant.out[at].value for at in [62, 77]] == [0x4142, 0x4344]


def test_a_late_write_of_the_result_alone_passes_no_part(plant):
    while not (plant.part and plant.part.defect and plant.part.requested_ms == plant.now_ms - SCAN_MS):
        plant.scan()
    part = plant.part
    while plant.part is part:
        plant.scan(last_words=[(plant.active.base + 12, 1)])
    assert part.verdict != "OK"


def stale_standby(plant):
    miss_a_change(plant)
    plant.run(8000)


def late_verdicts(plant):
    # The member stays selected, and so its next parts meet the late writes.
    plant.standby.is_dead = True
    for late_ms in range(500, 1500, 20):
        plant.active.delay = has_verdict, late_ms
        plant.run(1600)


@pytest.mark.parametrize(
    ("right", "wrong", "story", "rule"),
    [
        ("Seen[Other + 5] <> 3", "FALSE", stale_standby, BadPartPassed),
        (" AND Seen[Active + 13] = Number", "", late_verdicts, ForeignVerdict),
        (" OR (Failure.Q AND MayLeave)", "", lambda plant: lose_the_active_member(plant, "is_blind"), LineStopped),
    ],
)
def test_a_planted_bug_breaks_each_rule(call, tmp_path, right, wrong, story, rule):
    file = FILES[0]
    text = (CURRENT / file).read_text()
    assert text.count(right) == 1
    (tmp_path / file).write_text(text.replace(right, wrong))
    with pytest.raises(rule):
        story(running(load(tmp_path / file), call))
