"""Nodes and links of unequal speed. They differ by so much that a busy machine does not change their order."""

import re
from concurrent.futures import ThreadPoolExecutor
from math import inf

import pytest
from cables import download, upload
from harness import TIMEOUT_S
from unequal import UnequalCluster, write_model

FAST, SLOW = 1, 100


@pytest.fixture
def cluster(tmp_path):
    with UnequalCluster(tmp_path) as cluster:
        yield cluster


def times_of(cluster):
    """The predicted time on each node, from the gateway `gate`."""
    [model] = cluster.gateway.command("models", "net")
    times = {node["name"]: [time for time in node.get("times", []) if time["gateway"] == "gate"] for node in model["nodes"]}
    return {name: own[0]["total_us"] for name, own in times.items() if own}


def is_far_sooner(times):
    return len(times) == 2 and 3 * times["server"] < times["box"]


def test_requests_go_to_the_fast_node_it_shows_why_and_a_probe_finds_a_faster_one(cluster):
    server, box = cluster.add("server", 10, 1), cluster.add("box", SLOW, 4)
    # A time that was measured while the machine was busy is corrected only by requests.
    cluster.wait_until(lambda: cluster.count("server", 10) == 10 and is_far_sooner(times_of(cluster)), 2 * TIMEOUT_S)
    flight = cluster.flight()
    chosen, runner_up = flight["predicted"]["chosen"], flight["predicted"]["runner_up"]
    assert chosen["node"] == flight["node"]
    assert {chosen["node"], runner_up["node"]} == {server.address["node"], box.address["node"]}
    assert chosen["total_us"] == chosen["link_us"] + chosen["wait_us"] + chosen["run_us"] > 0
    time = re.compile(r"time: \S+ from gate \(link \S+, wait \S+, run \S+\)")
    cluster.wait_until(lambda: len(time.findall(cluster.gateway.run("models", "net").stdout)) == 2)

    write_model(cluster.home / "box-models", FAST)
    cluster.wait_until(lambda: cluster.count("box", 10) == 10, 2 * TIMEOUT_S)


def test_probes_count_in_no_statistics(cluster):
    cluster.add("server", FAST, 1)
    cluster.add("box", SLOW, 1)
    sent = []

    def times_after_a_request():
        sent.append(cluster.flight())
        return times_of(cluster)

    before = cluster.wait_until(lambda: is_far_sooner(times := times_after_a_request()) and times)
    write_model(cluster.home / "box-models", 8)
    cluster.wait_until(lambda: 2 * times_after_a_request().get("box", inf) < before["box"], 2 * TIMEOUT_S)
    # A reload keeps a version's statistics.
    [statistics] = cluster.gateway.fetch("/v2/models/net/stats").json()["model_stats"]
    assert statistics["inference_stats"]["success"]["count"] == len(sent)
    assert statistics["inference_stats"]["fail"]["count"] == 0


def test_a_second_node_loads_the_model_once_requests_queue_at_the_first(cluster):
    cluster.add("press", 20, 1)
    weld = cluster.add("weld", 20, 1, on_demand=True)
    assert cluster.count("press", 5) == 5 and cluster.state("weld") == "UNAVAILABLE"
    with ThreadPoolExecutor(3) as clients:
        cluster.wait_until(lambda: weld.address["node"] in list(clients.map(lambda _: cluster.flight()["node"], range(3))))


@pytest.mark.full
@pytest.mark.parametrize("what", [upload(1_000_000), download(1_000_000)], ids=["requests", "responses"])
def test_a_repaired_link_is_found_without_risking_a_request(site, what):
    press = site.add("press", "gateway", 1000, 'gateway.slow_start = "0s"')
    site.add("weld", "node", 50)
    paint = site.add("paint", "node", 5)

    def on_paint():
        [result] = site.burst(press, what)
        assert result.status == 200, result
        return result.explained["node"] == paint.address["node"]

    site.wait_until(on_paint)
    received = site.lan.received("paint")

    def is_probed_twice():
        assert not on_paint()
        return site.lan.received("paint") > received + 1_000_000

    site.wait_until(is_probed_twice)
    site.lan.limit("paint", 1000)
    site.wait_until(lambda: all(on_paint() for _ in range(5)), 2 * TIMEOUT_S)
