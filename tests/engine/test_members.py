"""Jobs that survive their machine without a server of the plant: members run the servers themselves."""

import json

import pytest
from line import Line, add, later
from servers import BIN

NAMES = ["press", "weld", "paint"]


@pytest.fixture
def line(tmp_path):
    line = Line(tmp_path, [], LINESIDE_NATS_SERVER=str(BIN / "bin/nats-server"))
    yield line
    line.close()


def engine(line, *arguments):
    """What `lineside jobs engine …` says, which gives orders with the authority's key."""
    command = ["jobs", "engine", *arguments, "--data-dir", line.home / "press", "-o", "json"]
    # It waits until the servers agree, and then until they are filled.
    return json.loads(line.command(*command, patience=300))


def states(told):
    return {server["name"]: server["status"] for server in told["servers"]}


def test_three_members_keep_copies_and_a_burnt_one_is_filled_again(line):
    [older] = line.submit("paint", [add(1.0)], **later(3600))
    assert older["durability"] == "machine" and engine(line)["servers"] == []
    assert states(engine(line, "add", *NAMES)) == dict.fromkeys(NAMES, "current")
    line.until(lambda: line.durability("press", older["id"]) == "cluster")

    some = line.submit("paint", [add(float(number)) for number in range(100)])
    more = line.submit("paint", [add(float(number)) for number in range(200)], **later(5))
    jobs = [job["id"] for job in some + more]
    assert len(jobs) == 300 and {job["durability"] for job in some + more} == {"cluster"}
    line.burn("paint")
    ended = line.ended("press", jobs)
    assert {job["status"] for job in ended.values()} == {"succeeded"}
    assert all(line.output("weld", job["id"]) == [number + 1] for number, job in enumerate(more))
    taken = [row[0] for name in ["press", "weld"] for row in line.rows(name)]
    assert len(taken) == len(set(taken))

    # Another machine of the same name comes without any disk, and is told what it has to do.
    line.joins("paint", 3)
    assert states(engine(line, "add", *NAMES)) == dict.fromkeys(NAMES, "current")
    line.burn("weld")
    line.until(lambda: line.submit("paint", [add(1.0)], **later(3600)))
    # Whoever had taken it over is gone, too.
    line.until(lambda: (line.job("press", older["id"]) or {}).get("status") == "starting")

    line.joins("hall", 3)
    assert states(engine(line, "add", "press", "hall", "paint")) == dict.fromkeys(["press", "hall", "paint"], "current")

    # Without copies, jobs are taken all the same, and nobody has to restart.
    assert engine(line, "remove")["servers"] == []
    line.until(lambda: [job["durability"] for job in line.submit("press", [add(1.0)])] == ["machine"])


def test_two_lost_machines_are_not_replaced_at_once_but_copies_can_begin_anew(line):
    engine(line, "add", *NAMES)
    [job] = line.submit("press", [add(1.0)], **later(3600))
    line.burn("weld"), line.burn("paint")
    line.joins("hall", 2), line.joins("dock", 3)

    # Two empty servers could outvote the one that has all of it.
    with pytest.raises(AssertionError, match="replace one"):
        engine(line, "add", "press", "hall", "dock")
    # What gateways still have is copied again.
    engine(line, "remove")
    line.until(lambda: line.durability("press", job["id"]) == "machine")
    assert set(states(engine(line, "add", "press", "hall", "dock")).values()) == {"current"}
    line.until(lambda: line.durability("press", job["id"]) == "cluster")
    line.burn("press")
    line.until(lambda: (line.job("dock", job["id"]) or {}).get("status") == "starting")


def test_one_member_becomes_three(line):
    assert states(engine(line, "add", "press")) == {"press": "current"}
    [job] = line.submit("weld", [add(1.0)], **later(3600))
    assert job["durability"] == "server"
    assert states(engine(line, "add", *NAMES)) == dict.fromkeys(NAMES, "current")
    line.until(lambda: line.durability("press", job["id"]) == "cluster")
    line.burn("weld")
    line.until(lambda: (line.job("paint", job["id"]) or {}).get("status") == "starting")
