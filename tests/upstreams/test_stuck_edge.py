"""A route's `failed` target responds while the edge hangs, and only then."""

import signal
import time

from harness import Member
from sites import LINESIDE, Site, addends, route, source, tensor

# The edge counts as stuck only after three times its slowest response, which is the first one on a busy machine.
TIMEOUT = {"X-Request-Timeout-Ms": "3000"}
RECOVERY_S = 40


def row_of_requests(site, model, body, count):
    responses = [site.infer(model, body, TIMEOUT) for _ in range(count)]
    return [source(response)[0] if response.status == 200 else response.status for response in responses]


def returns_to_the_edge(site, model, body):
    """Every request on the way must get its response: those that are probes, too."""
    until = time.monotonic() + RECOVERY_S
    while source(site.infer(model, body, TIMEOUT))[0] != "edge":
        assert time.monotonic() < until


def test_a_hung_model(tmp_path, hq):
    with Site(tmp_path, "edge", ["add-hangs"]) as edge:
        edge.configure([hq.upstream_of(edge)], [route("add-hangs", "failed", model="add")])
        # The model hangs on a sum over 2.
        fine, hanging = addends(0.25, 0.25), addends()
        assert row_of_requests(edge, "add-hangs", fine, 1) == ["edge"]
        sources = row_of_requests(edge, "add-hangs", hanging, 30)
        assert sources.count(504) <= 3 and set(sources[3:]) == {"hq/add"}, sources
        edge.wait_until(lambda: "add-hangs have all timed out" in " ".join(edge.run("status").stdout.split()))
        returns_to_the_edge(edge, "add-hangs", fine)
        edge.wait_until(lambda: "timed out" not in edge.run("status").stdout)


def test_a_frozen_node(tmp_path, hq):
    with Site(tmp_path, "edge", [], detecting=True) as edge, Site(tmp_path, "unused", ["add"]) as other:
        node = Member(tmp_path, "weld", role="node", models=other.repository, binary=LINESIDE, detecting=True)
        node.join_token = edge.command("token", "create")["token"]
        edge.configure([hq.upstream_of(edge)], [route("add", "failed missing")])
        with node:
            edge.wait_until(lambda: row_of_requests(edge, "add", addends(), 1) == ["edge"])
            assert node.popen
            node.popen.send_signal(signal.SIGSTOP)
            try:
                sources = row_of_requests(edge, "add", addends(), 12)
            finally:
                node.popen.send_signal(signal.SIGCONT)
            assert sources.count(504) <= 3 and set(sources[3:]) == {"hq/add"}, sources
            returns_to_the_edge(edge, "add", addends())


def test_a_slow_model_stays(edge, hq, to_hq):
    to_hq(route("slow-add", "failed"))
    body = {"inputs": [*addends()["inputs"], tensor("rounds", 4000, "INT64")]}
    before, start = hq.received(), time.monotonic()
    assert source(edge.infer("slow-add", body))[0] == "edge"
    # Each takes over half of this, so a gateway that keeps half for the target would send it there.
    timeout = {"X-Request-Timeout-Ms": str(round(1500 * (time.monotonic() - start)))}
    # A request that timed out can still hold its session, and then the node rejects the next one as busy.
    assert {edge.infer("slow-add", body, timeout).status for _ in range(6)} <= {200, 503, 504}
    assert hq.received() == before
