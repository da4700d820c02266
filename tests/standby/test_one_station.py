"""A pair as its clients see it: one address, one set of counters and images, and honest records."""

import http.client
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from harness import ROOT, request
from harness.engineer import Engineer
from harness.lan import ADDRESSES, VIRTUAL_IP
from pair import CAMERA, MEMBERS, NAME, other
from records import Records
from test_calls import TRIGGER, start, triggers

pytestmark = pytest.mark.full


def test_stopping_the_holder_of_the_address_fails_no_request_and_loses_no_part(pair):
    def load():
        statuses = set()
        with pair.lan.inside(CAMERA):
            while not done.wait(0.02):
                statuses.add(request(f"{VIRTUAL_IP}:8080", "GET", "/v2/models/reader").status)
        return statuses

    pair.push("press", f'gateway.keyless_networks = ["{ADDRESSES[CAMERA]}"]')
    pair.start_line("keepalived")
    done = threading.Event()
    with ThreadPoolExecutor(4) as threads:
        loads = [threads.submit(load) for _ in range(4)]
        try:
            for _ in MEMBERS:
                pair.restart(active := pair.settle())
                assert pair.settle() == other(active)
        finally:
            done.set()
    assert [one.result() for one in loads] == [{200}] * 4
    pair.check()


def test_a_server_without_a_virtual_ip_is_named_by_the_push_the_review_and_status(pair):
    pair.add_web_camera(login="")
    words, trigger = "there is no virtual IP", {"kind": "modbus-server", "listen": "0.0.0.0:5020", "allow": ["10.0.0.9"]}
    pushed = pair.try_push(pair.table(trigger=trigger))
    assert pushed.returncode == 0 and words in pushed.stderr, pushed
    pair.wait_until(lambda: words in pair.press.run("status", "--redundancy").stdout.partition("would lack")[2])
    assert any(line.startswith("warning") and words in line for line in pair.press.run("status").stdout.splitlines())
    with pair.lan.inside("press"):
        engineer = Engineer(pair.press)
        stored = engineer.call("stations.settings", station=NAME)
        review = engineer.call("stations.review", settings=stored["settings"], revision=stored["revision"])
    assert words in " ".join(review["warnings"])


def test_a_caller_that_gave_up_leaves_no_verdict_in_the_records(pair):
    for number, gateway in enumerate(start(pair, camera_delay="5s", record=True), 1):
        with pair.lan.inside(gateway.name):
            connection = http.client.HTTPConnection(gateway.http)
            connection.request("POST", TRIGGER, "{}")
        pair.wait_until(lambda number=number: triggers(pair, "press") == number)
        connection.close()
        pair.wait_until(lambda: pair.station("press")["state"] == "idle")
    with pair.lan.inside("press"):
        records = Records.with_new_key(pair.press).wait_for(2, station=NAME)
    assert [(record["verdict"], "caller gave up" in str(record)) for record in records] == [("error", True)] * 2


def test_the_other_gateway_names_the_member_that_has_the_teaching_images(pair):
    start(pair)
    with pair.lan.inside("press"):
        first = Engineer(pair.press)
        image = (ROOT / "models/samples/surface-defects/ok-00.png").read_bytes()
        assert first.send("POST", f"/v1/teaching/{NAME}/images?label=good", image).status < 300
    with pair.lan.inside("weld"):
        second = Engineer(pair.weld, first.key)
        elsewhere = lambda: [(one["member"], one["images"]) for one in second.call("teaching.get", station=NAME)["elsewhere"]]
        pair.wait_until(lambda: elsewhere() == [("press", 1)])
        pair.press.kill()
        assert elsewhere() == [("press", None)]
