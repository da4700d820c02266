"""Jobs that survive their machine without a server of the plant: members run the servers themselves."""

import subprocess

import pytest
from cluster import NAMES, JobCluster, add, later
from harness import BINARY
from harness.member import environment
from servers import NATS


@pytest.fixture
def cluster(tmp_path):
    with JobCluster(tmp_path, [], LINESIDE_NATS_SERVER=str(NATS)) as cluster:
        cluster.start()
        yield cluster


def engine(cluster, *arguments):
    """What `lineside jobs engine …` says, which gives orders with the authority's key."""
    # It waits until the servers agree, and then until they are filled.
    return cluster["press"].command("jobs", "engine", *arguments, timeout=300)


def states(told):
    return {server["name"]: server["status"] for server in told["servers"]}


@pytest.mark.full
def test_three_members_keep_copies_and_a_burnt_one_is_filled_again(cluster):
    [older] = cluster.submit("paint", [add(1.0)], **later(3600))
    assert older["durability"] == "machine" and engine(cluster)["servers"] == []
    assert states(engine(cluster, "add", *NAMES)) == dict.fromkeys(NAMES, "current")
    cluster.wait_until(lambda: cluster.durability("press", older["id"]) == "cluster")

    some = cluster.submit("paint", [add(float(number)) for number in range(100)])
    more = cluster.submit("paint", [add(float(number)) for number in range(200)], **later(5))
    jobs = [job["id"] for job in some + more]
    assert len(jobs) == 300 and {job["durability"] for job in some + more} == {"cluster"}
    cluster.destroy("paint")
    ended = cluster.ended("press", jobs)
    assert {job["status"] for job in ended.values()} == {"succeeded"}
    assert all(cluster.output("weld", job["id"]) == [number + 1] for number, job in enumerate(more))
    taken = [row[0] for name in ["press", "weld"] for row in cluster.rows(name)]
    assert len(taken) == len(set(taken))

    # Another machine of the same name comes without any disk, and is told what it has to do.
    cluster.joins("paint", 3)
    assert states(engine(cluster, "add", *NAMES)) == dict.fromkeys(NAMES, "current")
    cluster.destroy("weld")
    cluster.wait_until(lambda: cluster.submit("paint", [add(1.0)], **later(3600)))
    # Whoever had taken it over is gone, too.
    cluster.wait_until(lambda: (cluster.job("press", older["id"]) or {}).get("status") == "starting")

    cluster.joins("hall", 3)
    assert states(engine(cluster, "add", "press", "hall", "paint")) == dict.fromkeys(["press", "hall", "paint"], "current")

    # Without copies, jobs are taken all the same, and nobody has to restart.
    assert engine(cluster, "remove")["servers"] == []
    cluster.wait_until(lambda: [job["durability"] for job in cluster.submit("press", [add(1.0)])] == ["machine"])


@pytest.mark.full
def test_two_lost_machines_are_not_replaced_at_once_but_copies_can_begin_anew(cluster):
    engine(cluster, "add", *NAMES)
    [job] = cluster.submit("press", [add(1.0)], **later(3600))
    cluster.destroy("weld"), cluster.destroy("paint")
    cluster.joins("hall", 2), cluster.joins("dock", 3)

    # Two empty servers could outvote the one that has all of it.
    with pytest.raises(AssertionError, match="replace one"):
        engine(cluster, "add", "press", "hall", "dock")
    # What gateways still have is copied again.
    engine(cluster, "remove")
    cluster.wait_until(lambda: cluster.durability("press", job["id"]) == "machine")
    assert set(states(engine(cluster, "add", "press", "hall", "dock")).values()) == {"current"}
    cluster.wait_until(lambda: cluster.durability("press", job["id"]) == "cluster")
    cluster.destroy("press")
    cluster.wait_until(lambda: (cluster.job("dock", job["id"]) or {}).get("status") == "starting")


def test_one_member_becomes_three(cluster):
    assert states(engine(cluster, "add", "press")) == {"press": "current"}
    [job] = cluster.submit("weld", [add(1.0)], **later(3600))
    assert job["durability"] == "server"
    assert states(engine(cluster, "add", *NAMES)) == dict.fromkeys(NAMES, "current")
    cluster.wait_until(lambda: cluster.durability("press", job["id"]) == "cluster")
    cluster.destroy("weld")
    cluster.wait_until(lambda: (cluster.job("paint", job["id"]) or {}).get("status") == "starting")


def test_a_member_without_nats_server_is_named_while_the_command_waits(tmp_path):
    output = tmp_path / "output"
    with JobCluster(tmp_path, [], ["press"], LINESIDE_NATS_SERVER=str(tmp_path / "absent")) as cluster, output.open("w") as file:
        cluster.start()
        command = [str(BINARY), "jobs", "engine", "add", "press", "--data-dir", str(cluster["press"].data_dir)]
        with subprocess.Popen(command, env=environment(None), stderr=file) as adding:
            try:
                cluster.wait_until(lambda: "absent is not a usable nats-server" in output.read_text())
                assert adding.poll() is None
            finally:
                adding.kill()
    [line] = [line for line in output.read_text().splitlines() if "nats-server" in line]
    assert "press: " in line and "install nats-server" in line, line
