"""Requests that are forwarded while they arrive, and what can go wrong meanwhile."""

import http.client
import json
import socket
import time

import pytest
from cables import upload

SIZE = 2_000_000
ECHO = upload(SIZE, "same")
NODES = "weld", "paint"
# The bytes of the body that are sent before the fault.
POINTS = {"start": 1_000, "middle": SIZE // 2, "end": len(ECHO.body) - 1}


class Upload:
    """A request whose body is sent step by step."""

    def __init__(self, site, gateway, what=ECHO):
        self.body, self.sent = what.body, 0
        self.connection = http.client.HTTPConnection(gateway.http, timeout=60)
        site.cleanup.callback(self.connection.close)
        self.connection.request("POST", what.path, b"", {**what.headers, "Content-Length": len(what.body)})

    def send(self, until):
        self.connection.send(self.body[self.sent : until])
        self.sent = until
        return self

    def finish(self):
        """Returns the flight record of a right response."""
        response = self.send(len(self.body)).connection.getresponse()
        body = response.read()
        assert response.status == 200, body
        assert body.endswith(ECHO.body[-SIZE:])
        return json.loads(response.headers["x-lineside-flight"])["flight"]


def assert_all_is_freed(site, gateway):
    site.wait_until(lambda: gateway.metric("lineside_http_body_bytes") == gateway.metric("lineside_link_queued_bytes") == 0)


def runs(gateway):
    return gateway.fetch("/v2/models/same/stats").json()["model_stats"][0]["execution_count"]


def forwarded_until(site, gateway, node, point, what=ECHO):
    """Starts an upload, and returns when its node has nearly all that was sent."""

    def attempt():
        before, started = site.lan.received(node), Upload(site, gateway, what).send(point)
        deadline = time.monotonic() + 2
        while time.monotonic() < deadline:
            if site.lan.received(node) - before > point - 20_000:
                return started
        # On a busy machine, this client can count as slow before the link has caught up.
        return started.connection.close()

    return site.wait_until(attempt)


def test_a_client_that_stops_runs_no_model_and_counts_against_no_node(site):
    press = site.add("press", "gateway", 1000)
    site.add("weld", "node", 1000)
    site.wait_until(lambda: Upload(site, press).finish()["streamed_bytes"])
    before = runs(press), press.metric("lineside_tries_total")
    for point in POINTS.values():
        stopped = forwarded_until(site, press, "weld", point)
        site.wait_until(lambda point=point: press.metric("lineside_http_body_bytes") == point)
        stopped.connection.sock.shutdown(socket.SHUT_RDWR)
        assert_all_is_freed(site, press)
    assert (runs(press), press.metric("lineside_tries_total")) == before
    assert press.metric("lineside_ejections") == press.metric("lineside_stalls") == 0
    assert Upload(site, press).finish()["attempts"] == 1


@pytest.mark.full
@pytest.mark.parametrize("point", POINTS)
@pytest.mark.parametrize("fault", ["kill", "unplug"])
def test_a_request_fails_over_if_its_node_is_lost_during_the_upload(detecting_site, fault, point):
    site, pinned = detecting_site, ECHO.with_header("X-Lineside-Affinity", "line-1")
    press = site.add("press", "gateway", 1000, 'gateway.slow_start = "0s"')
    for name in NODES:
        site.add(name, "node", 1000)
    names = {row["node"]: row["name"] for row in press.rpc("cluster.members")["members"]}
    site.wait_until(lambda: len({result.explained["node"] for result in site.burst(press, ECHO, 4)}) == 2)
    first = names[Upload(site, press, pinned).finish()["node"]]
    [second] = set(NODES) - {first}

    def lose_during_upload(node):
        started = forwarded_until(site, press, node, POINTS[point], pinned)
        site[node].kill() if fault == "kill" else site.lan.plug(node, is_plugged=False)
        return started

    assert names[lose_during_upload(first).finish()["node"]] == second
    response = lose_during_upload(second).send(len(ECHO.body)).connection.getresponse()
    assert response.status in (502, 503, 504) and json.load(response)["code"]
    assert_all_is_freed(site, press)


@pytest.mark.full
def test_a_slow_client_is_sent_whole_in_one_attempt_and_leaves_the_rate_alone(detecting_site):
    site = detecting_site
    press = site.add("press", "gateway", 1000)
    site.add("weld", "node", 50)
    site.burst(press, ECHO, 4)
    rate = press.metric("lineside_link_bytes_per_second")
    for name, mbit, is_streamed in ("laptop", 5, True), ("hq", 1, False):
        site.machine(name, mbit)
        flight = site.send(press.http, upload(mbit * 800_000), name).explained
        assert (flight["attempts"], flight["streamed_bytes"] > 0) == (1, is_streamed)
        assert press.metric("lineside_link_bytes_per_second") > rate / 2


@pytest.mark.full
def test_the_rest_of_a_request_outwaits_the_stall_timeout_of_its_frame(detecting_site):
    site = detecting_site
    press = site.add("press", "gateway", 1000, 'gateway.deadline = "60s"')
    site.add("weld", "node", 2)
    site.burst(press, upload(500_000))
    started = forwarded_until(site, press, "weld", 100_000)
    # Of its own size, because it would overtake a larger one.
    before = site.lan.received("weld")
    site.start(press, upload(SIZE))
    # More than its head start: the other has its turn on the link, for another 6 s.
    site.wait_until(lambda: started.send(started.sent + 20_000) and site.lan.received("weld") - before > 400_000)
    flight = started.finish()
    assert flight["attempts"] == 1 and flight["streamed_bytes"] > 0 and flight["link_us"] > 5_000_000


@pytest.mark.full
def test_large_requests_and_a_station_are_served_beside_200_stalled_uploads(detecting_site):
    site = detecting_site
    settings, trigger = site.station("press", "5s")
    press = site.add("press", "gateway", 1000, f'gateway.deadline = "60s"\n{settings}')
    site.add("weld", "node", 100)
    site.wait_until(lambda: site.send(press.http, trigger).response.json()["result"] != "error")
    stalled = []
    for _ in range(5):
        # A body without any byte for 10 s is rejected.
        stalled = [one.send(one.sent + 1) for one in stalled]
        stalled += [Upload(site, press, upload(SIZE)).send(200_000) for _ in range(40)]
        assert site.send(press.http, trigger).response.json()["result"] != "error"
        assert Upload(site, press).finish()["attempts"] == 1
    site.wait_until(lambda: Upload(site, press).finish()["streamed_bytes"])
    assert press.metric("lineside_http_body_bytes") >= 200 * 200_000
    assert press.metric("lineside_link_rejections") == press.metric("lineside_ejections") == 0
    for one in stalled:
        one.connection.close()
    assert_all_is_freed(site, press)


@pytest.mark.full
@pytest.mark.parametrize(("policy", "at_once"), [("round_robin", 1), ("least_load", 6)])
def test_streamed_requests_are_spread_over_the_nodes(site, policy, at_once):
    press = site.add("press", "gateway", 100, f'gateway.balancing = "{policy}"\ngateway.slow_start = "0s"')
    for name in NODES:
        site.add(name, "node", 100)
    site.wait_until(lambda: len({result.explained["node"] for result in site.burst(press, upload(SIZE), 4)}) == 2)
    nodes = []
    while len(nodes) < 6:
        nodes += site.threads.map(lambda _: site.send(press.http, upload(SIZE)).explained["node"], range(at_once))
    assert 2 <= nodes.count(nodes[0]) <= 4
