"""The line runs while the active member fails in each way."""

import contextlib

import pytest
from controllers import FAMILIES
from pair import MEMBERS, metric, other

PARTS = 1000


def fail_over(pair, fault, parts):
    """The standby takes over, and stays active when the other member returns."""
    active = pair.settle()
    with contextlib.ExitStack() as faults:
        with pair.takeover():
            faults.enter_context(fault(active))
            pair.wait_for_verdict(other(active))
        pair.convey(parts)
    assert pair.settle() == other(active)
    pair.convey(parts)
    assert pair.chosen() == other(active)
    pair.check()


def lose_each_other(pair, parts):
    """The PLC still has its member, so nothing changes for the line."""
    active = pair.settle()
    with pair.without_peer(active):
        pair.wait_until(lambda: all(pair.alive(at) == 1 for at in MEMBERS))
        assert {MEMBERS[one.block] for one in pair.convey(parts) if one.model} == {active}
    assert pair.settle() == active
    pair.convey(parts)
    pair.check()


def partition(pair, fault, attempts, parts):
    """Behind a virtual IP, the line may stand still until the network has healed."""
    active = pair.settle()
    with pair.takeover():
        with fault(active):
            if fault == pair.without_peer:
                pair.wait_until(lambda: pair.standby(active).get("ready") is False)
            pair.convey(attempts)
        pair.wait_for_verdict(pair.settle())
    pair.convey(parts)
    pair.check()


def test_a_lost_camera_and_a_killed_member_cost_only_the_takeover_and_show_in_status(pair):
    pair.start_line("modbus")
    first = pair.settle()
    former, second = pair.members[first], pair.members[other(first)]
    pair.wait_until(lambda: [metric(member, "active") for member in [former, second]] == [[1], [0]])
    pair.wait_until(lambda: metric(former, "standby_ready") == [1] and former.run("status").returncode == 0)

    fail_over(pair, pair.without_camera, 5)

    with pair.takeover():
        second.kill()
        pair.wait_for_verdict(first)
    pair.convey(5)
    pair.check()
    pair.wait_until(lambda: pair.standby(first) == {"member": second.name, "ready": False, "reason": "it does not respond"})
    assert f"its standby {second.name} is not ready" in former.run("status").stdout
    pair.wait_until(lambda: (metric(former, "active"), metric(former, "standby_ready")) == ([1], [0]))
    assert metric(former, "switches_total")[0] >= 1
    away, back = pair.station(first)["switches"][-2:]
    assert (away["from"], away["to"], back["from"], back["to"]) == (first, second.name, second.name, first)
    assert "could not inspect" in away["cause"] and "did not respond" in back["cause"]
    assert away["time_ms"] < back["time_ms"]


@pytest.mark.full
@pytest.mark.parametrize("family", FAMILIES)
def test_a_thousand_parts(pair, family):
    pair.start_line(family)
    # The line also runs while a member returns.
    parts = PARTS // 25
    for fault in [pair.killed, pair.frozen, pair.unplugged, pair.without_camera]:
        fail_over(pair, fault, parts)
    if family == "keepalived":
        partition(pair, pair.without_peer, 5, parts)
        partition(pair, pair.without_plc, 1, parts)
    else:
        lose_each_other(pair, parts)
        fail_over(pair, pair.without_plc, parts)

    outcomes = pair.conveyor.outcomes
    pair.convey(max(PARTS - sum(one.model is not None for one in outcomes), 1))
    pair.check()
    print(f"{len(outcomes)} parts, {sum(one.model is None for one in outcomes)} of them without a verdict in a takeover")
