"""`lineside requests` and the access log: who was rejected, and which node failed a request."""

import contextlib
import json
import signal
import socket

import pytest
from harness import Cluster, request
from users import User

PATH, BODY = "/v2/models/add/generate", {"a": [1], "b": [2]}


@pytest.fixture(scope="module")
def pair(tmp_path_factory):
    settings = {"LINESIDE__GATEWAY__BALANCING": "round_robin", "LINESIDE__GATEWAY__STALL_AFTER": "1s"}
    with Cluster(tmp_path_factory.mktemp("requests"), ["add"], settings) as cluster:
        cluster.add("press")
        cluster.add("weld", "node")
        cluster.wait_until(lambda: len(cluster.serving("add")) == 2)
        yield cluster


def user(press, name, *flags):
    created = User(press, press.command("keys", "create", "--name", name, *flags)["key"])
    press.wait_until(created.is_known)
    return created


def push(member, text):
    (file := member.data_dir.with_name("pushed.toml")).write_text(text)
    done = member.run("config", "push", file)
    assert done.returncode == 0, done.stderr
    return done.stderr


def test_one_list_names_the_failed_node_and_the_limited_key_after_a_flood(pair):
    press, weld = pair["press"], pair["weld"]
    printer = user(press, "printer", "--rate", "1")
    pair.wait_until(lambda: len({press.post(PATH, BODY).headers["x-lineside-node"] for _ in range(4)}) == 2)
    weld.popen.send_signal(signal.SIGSTOP)
    try:
        pair.wait_until(lambda: press.post(PATH, BODY, {"X-Request-Id": "order-7"}).headers["x-lineside-attempts"] == "2")
    finally:
        weld.popen.send_signal(signal.SIGCONT)
    pair.wait_until(lambda: printer.send("POST", PATH, BODY).status == 429)
    for number in range(150):
        press.post(PATH, BODY)
        press.post(f"/v2/models/none-{number}/generate", BODY)

    lines = [set(line.split()) for line in weld.run("requests").stdout.splitlines()]
    assert any({"slow,retried", "weld:STALLED,press:OK"} <= line for line in lines), lines
    for kind in ("slow", "retried"):
        assert "order-7" in {one["id"] for one in press.command("requests", "--kind", kind)}
    assert any({"printer", "add", "429:RATE_LIMITED:client"} <= line for line in lines), lines
    assert "weld: STALLED after" in press.run("requests", "order-7").stdout
    assert {one["status"] for one in press.command("requests", "--client", "printer", "--kind", "rejected")} == {429}
    assert press.run("requests", "order").returncode == 1


def test_other_clients_are_named_only_with_the_permission(pair):
    press = pair["press"]
    viewer = user(press, "viewer", "--method", "infer", "--method", "models.statistics")
    operator = user(press, "anna", "--role", "operator")
    for one in (viewer, operator, User(press)):
        assert one.send("POST", PATH, {}).status == 400

    def seen_by(caller):
        return {one["client"].get("name") for one in caller.call("requests.list")["errors"] if "client" in one}

    assert (seen_by(User(press)), seen_by(viewer)) == (set(), {"viewer"})
    assert seen_by(operator) >= {"viewer", "anna", None}


def test_the_access_log_is_switched_while_the_gateway_runs_and_holds_no_secret(pair):
    press, file = pair["press"], pair["press"].data_dir / "access.jsonl"
    scanner = user(press, "scanner")
    push(press, 'gateway.access_log = "file"')
    for body in [BODY] * 50 + [{"confidential": 1}]:
        scanner.send("POST", PATH, body)
    pair.wait_until(lambda: file.exists() and file.read_text().count("\n") == 51)
    lines = [json.loads(line) for line in file.read_text().splitlines()]
    assert [(line["client"]["name"], line["status"]) for line in lines] == [("scanner", 200)] * 50 + [("scanner", 400)]
    assert "confidential" not in file.read_text() and scanner.key[-16:] not in file.read_text()

    file.unlink()
    file.mkdir()
    press.call(PATH, BODY)
    pair.wait_until(lambda: "the access log loses lines" in press.run("status").stdout)
    push(press, 'gateway.access_log = "off"')
    pair.wait_until(lambda: "access log" not in press.run("status").stdout)


def test_a_rate_is_confirmed_with_its_burst(pair):
    press = pair["press"]
    assert "3 requests at once" in press.run("keys", "create", "--name", "slow", "--rate", "3").stderr
    push(press, "gateway.burst = 7000")
    assert "7000 requests at once" in push(press, "gateway.rate_per_second = 5000")


def test_a_full_gateway_still_passes_its_own_machines_health_check(tmp_path):
    settings = {"LINESIDE__GATEWAY__CONNECTIONS_MAX": "4", "LINESIDE__GATEWAY__BALANCING": "least_connections"}
    with Cluster(tmp_path, ["add"], settings) as cluster, contextlib.ExitStack() as held:
        press = cluster.add("press")
        press.wait_until(lambda: press.fetch("/readyz"))

        def is_full():
            host, port = press.http.split(":")
            upload = held.enter_context(socket.create_connection((host, int(port))))
            upload.sendall(f"POST {PATH} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 99\r\n\r\n".encode())
            return [request(press.http, "GET", path).status for path in ("/v2", "/readyz", "/v2")] == [503, 200, 503]

        press.wait_until(is_full)


def test_a_request_is_found_by_every_id_that_its_client_gave_it(pair):
    press, trace, long = pair["press"], "4bf92f3577b34da6a3ce929d0e0e4736", "x" * 300
    headers = {"X-Request-Id": "order <8>", "traceparent": f"00-{trace}-00f067aa0ba902b7-01"}
    # Rejected requests, since successful ones are sampled.
    press.post(PATH, {"id": "body-1"}, headers)
    press.post("/v2/models/add/infer", {"id": "body-2", "inputs": 7}, {"X-Request-Id": long})
    params = {"model": "none", "id": "body-3", "inputs": [{"name": "a", "datatype": "FP32", "shape": [1], "data": [1]}]}
    # With a key, since an earlier flood of 404s may have used up the quota of this address.
    user(press, "tracer").send("POST", "/rpc", {"jsonrpc": "2.0", "id": 'call "4"', "method": "infer", "params": params})
    for ids in (["order <8>", trace, "body-1"], [long, "body-2"], ['call "4"', "body-3"]):
        found = [[one["id"] for one in press.command("requests", name)] for name in ids]
        assert len(found[0]) == 1 and found == [found[0]] * len(ids), ids


def test_each_request_and_batch_entry_counts_once_for_its_key(pair):
    press = pair["press"]
    created = press.command("keys", "create", "--name", "counted", "--model", "add")

    def counts() -> dict[str, int]:
        start = f'lineside_key_requests_total{{key="{created["id"]}",result="'
        lines = request(press.http, "GET", "/metrics").body.decode().splitlines()
        rows = [line.removeprefix(start).split('"} ') for line in lines if line.startswith(start)]
        return {result: int(count) for result, count in rows}

    press.wait_until(counts)
    assert counts() == {"ok": 0, "limited": 0, "denied": 0, "rejected": 0, "failed": 0}
    key = {"X-Api-Key": created["key"]}
    assert [press.post(PATH, body, key).status for body in (BODY, {})] == [200, 400]
    assert press.post("/v2/models/other/generate", BODY, key).status == 403
    press.post("/rpc", [{"jsonrpc": "2.0", "id": 1, "method": name} for name in ("models.list", "nothing")] + [7], key)
    user(press, "changes-the-trust-list")
    assert counts() == {"ok": 2, "limited": 0, "denied": 1, "rejected": 3, "failed": 0}
    assert press.run("keys", "revoke", created["id"]).returncode == 0
    press.wait_until(lambda: not counts())
