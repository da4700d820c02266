"""The link to a node as a queue. The cables are slow, so that they limit a debug build on a busy machine too."""

import json
from collections import Counter
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from cables import download, photograph, upload
from harness.lan import SWITCH

MBIT = 20
# About 0.4 s on that cable.
MEGABYTE = upload(1_000_000)


def statuses(results):
    return Counter(result.status for result in results)


def test_a_busy_link_keeps_its_order_across_shards_rejects_unsent_and_shows_it(site):
    settings, trigger = site.station("press", "30s")
    press = site.add("press", "gateway", 1000, f"gateway.shards = 4\n{settings}")
    site.add("weld", "node", MBIT)
    site.machine("laptop", 1000)
    site.wait_until(lambda: site.send(press.http, trigger).response.json()["result"] != "error")
    assert statuses(site.burst(press, MEGABYTE)) == {200: 1}
    before = site.lan.received("weld")

    flood = site.start(press, MEGABYTE, 24)
    site.wait_until(lambda: press.metric("lineside_link_queued_bytes") > 15_000_000)
    hurried = site.start(press, upload(10_000_000).with_header("X-Request-Timeout-Ms", "4000"))
    overtaking = [site.threads.submit(site.send, press.http, MEGABYTE, "laptop")]
    overtaking += [*site.start(press, trigger), *site.start(press, upload(50_000)), *site.start(press, upload(8))]
    flood, overtaking, [hurried] = ([one.result() for one in futures] for futures in (flood, overtaking, hurried))

    assert statuses(flood + overtaking) == {200: 28}
    assert max(result.ended for result in overtaking) < sorted(result.ended for result in flood)[-4]
    last = max(flood, key=lambda result: result.ended)
    assert last.explained["link_us"] > last.explained["transfer_us"] > 0
    steps = ["upload", "link", "transfer", "queue", "run"]
    assert sum(last.explained[f"{step}_us"] for step in steps) <= last.explained["total_us"]
    assert all(f"{step};dur=" in last.response.headers["server-timing"] for step in steps)

    assert hurried.status == 503 and "retry-after" in hurried.response.headers
    assert b"link to weld" in hurried.response.body
    assert site.lan.received("weld") - before < 33_000_000, "it was not sent"
    assert press.metric("lineside_link_rejections") == 1
    [link] = [link for link in press.command("members")["links"] if link["bytes_per_second"]]
    assert link["bytes_per_second"] == press.metric("lineside_link_bytes_per_second")
    assert "Mbit/s" in press.run("members").stdout
    site.wait_until(lambda: "the link to weld carries" in press.run("status").stdout)


@pytest.mark.full
def test_nothing_is_sent_again_for_waiting_on_a_link(detecting_site):
    site = detecting_site
    press = site.add("press", "gateway", 1000, "gateway.shards = 4")
    for name in "weld", "paint":
        site.add(name, "node", MBIT)
    for small, large in (upload(8), MEGABYTE), (download(8), download(1_000_000)):
        # These make the models' usual latency short.
        assert all(site.send(press.http, small).status == 200 for _ in range(100))
        results = site.burst(press, large, 20)
        assert Counter((result.status, result.explained["attempts"]) for result in results) == {(200, 1): 20}
    assert press.metric("lineside_stalls") == press.metric("lineside_ejections") == 0


@pytest.mark.full
def test_a_small_call_overtakes_large_responses(site):
    press = site.add("press", "gateway", 1000, "gateway.shards = 1")
    site.add("weld", "node", MBIT)
    site.burst(press, download(1_000_000))
    before = site.lan.received("press")
    [large] = site.start(press, download(12_000_000))
    site.wait_until(lambda: site.lan.received("press") > before + 500_000)
    assert statuses(site.burst(press, upload(8))) == {200: 1}
    assert site.lan.received("press") < before + 6_000_000
    assert large.result().status == 200


@pytest.mark.full
def test_requests_that_wait_for_a_pulled_cable_move_to_another_node(detecting_site):
    site = detecting_site
    press = site.add("press", "gateway", 1000)
    site.add("weld", "node", 50)
    site.add("paint", "node", 50)
    # More than the retry budget allows.
    futures = site.start(press, upload(200_000), 120)
    site.wait_until(lambda: press.metric("lineside_link_queued_bytes") > 12_000_000)
    site.lan.plug("weld", is_plugged=False)
    assert statuses(future.result() for future in futures) == {200: 120}


@pytest.mark.full
def test_images_wait_for_the_local_node_rather_than_for_a_slow_cable(site):
    press = site.add("press", "up", 10)
    site.add("weld", "node", 10)
    own, image = press.command("members")["answered_by"], photograph(1500)
    keys = iter(range(1000))
    site.wait_until(
        lambda: site.burst(press, image.with_header("X-Lineside-Affinity", str(next(keys))))[0].explained["node"] != own
    )
    assert {result.explained["node"] for _ in range(5) for result in site.burst(press, image, 4)} == {own}


@pytest.mark.full
def test_a_push_yields_to_calls_and_finishes(site):
    press = site.add("press", "gateway", 1000)
    site.add("weld", "node", 50)
    calls = site.start(press, MEGABYTE, 40)
    push = site.threads.submit(press.command, "models", "push", site.heavy_model("heavy", 16_000_000), timeout=120)
    assert statuses(call.result() for call in calls) == {200: 40}
    assert 43_000_000 < site.lan.received("weld") < 50_000_000, "the calls, and some of the model"
    push.result()
    press.wait_for_models(["heavy"])


class Upstream(BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        output = {"name": "y", "datatype": "UINT8", "shape": [1, 1], "data": [0]}
        self.send_response_only(200)
        self.end_headers()
        self.wfile.write(json.dumps({"model_name": "largest", "outputs": [output]}).encode())


@pytest.mark.full
@pytest.mark.parametrize(("when", "is_local_only", "leaves"), [("full", 0, True), ("full", 1, False), ("failed", 0, False)])
def test_a_full_link_uses_the_route_as_far_as_that_allows(site, when, is_local_only, leaves):
    upstream = site.cleanup.enter_context(ThreadingHTTPServer((SWITCH, 0), Upstream))
    site.threads.submit(upstream.serve_forever)
    site.cleanup.callback(upstream.shutdown)
    settings = f"""
        upstreams = [{{ name = "hq", protocol = "oip", urls = "http://{SWITCH}:{upstream.server_port}" }}]
        routes = [{{ model = "largest", targets = [{{ upstream = "hq", when = ["{when}"] }}] }}]
    """
    press = site.add("press", "gateway", 1000, settings)
    site.add("weld", "node", MBIT)
    site.burst(press, MEGABYTE)
    request = MEGABYTE.with_header("X-Request-Timeout-Ms", "4000").with_header("X-Lineside-Local-Only", str(is_local_only))
    results = site.burst(press, request, 12)
    assert set(statuses(results)) == ({200} if leaves else {200, 503})
    assert any(result.response.body.endswith(b"\0") for result in results) == leaves
