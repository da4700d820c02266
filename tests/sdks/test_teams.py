"""Three teams share two gateways: `shop` calls over HTTP, `lab` over gRPC and `line` over QUIC."""

import csv
import io
import json
import shutil
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta

import numpy as np
import pytest
import tritonclient.grpc as triton
from harness import Cluster, Member, request, run
from tritonclient.utils import InferenceServerException

TEAMS = ["shop", "lab", "line"]
BODY = {"inputs": [{"name": name, "datatype": "FP32", "shape": [1], "data": [1]} for name in "ab"]}


def over_http(gateway, key, model):
    try:
        response = request(gateway.http, "POST", f"/v2/models/{model}/infer", BODY, {"X-Api-Key": key})
    except OSError:
        return "UNREACHABLE"
    return "OK" if response.status == 200 else response.json()["code"]


def over_grpc(gateway, key, model):
    inputs = [triton.InferInput(name, [1], "FP32").set_data_from_numpy(np.ones(1, np.float32)) for name in "ab"]
    try:
        with triton.InferenceServerClient(gateway.http, channel_args=[("grpc.use_local_subchannel_pool", 1)]) as client:
            client.infer(model, inputs, headers={"x-api-key": key})
    except InferenceServerException as error:
        status = error.status().removeprefix("StatusCode.")
        return {"RESOURCE_EXHAUSTED": "RATE_LIMITED"}.get(status, status)
    return "OK"


def over_quic(member, identity, model):
    done = run("infer", model, "-i", "a=[1]", "-i", "b=[1]", "--identity", identity, "--connect", quic_address(member))
    texts = {"RATE_LIMITED": "has used up", "MODEL_NOT_FOUND": "has no model"}
    codes = (code for code, text in texts.items() if text in done.stderr)
    return "OK" if done.returncode == 0 else next(codes, done.stderr)


def quic_address(member):
    return member.arguments[member.arguments.index("--listen") + 1]


class Teams(Cluster):
    """`press` and `gate` are gateways that require keys, and `weld` is only a node."""

    def start(self):
        for team in TEAMS:
            shutil.copytree(self.models / "add", self.models / f"{team}-add")
        self.press = self.add("press")
        self.add("weld", "node")
        self.gate = self.processes["gate"] = Member(self.home, "gate", role="gateway", settings=self.settings)
        self.gate.join_token = self.press.command("token", "create", "--role", "gateway")["token"]
        self.gateways = [self.press, self.gate.start()]
        self.calls = {"shop": over_http, "lab": over_grpc, "line": over_quic}
        self.secrets = {team: self.key(team, "--model", f"{team}-*") for team in ["shop", "lab"]}
        self.secrets["line"] = self.certificate("line", "--model", "line-*", "--quota", "requests=100000/month")
        monitor = self.key("monitor")
        for gateway in self.gateways:
            gateway.api_key = monitor
            self.wait_for(gateway)

    def key(self, name, *flags):
        return self.press.command("keys", "create", "--name", name, *flags)["key"]

    def certificate(self, name, *flags):
        token = self.press.command("token", "create", "--role", "client", "--name", name, *flags)["token"]
        done = run("certs", "join", token, "--out", self.home / name)
        assert done.returncode == 0, done.stderr
        return self.home / name

    def wait_for(self, gateway):
        gateway.wait_for_models(f"{team}-add" for team in TEAMS)
        self.wait_until(lambda: all(it.run("usage").returncode == 0 for it in self.gateways))

    def send(self, team, gateway, model=None):
        return self.calls[team](gateway, self.secrets[team], model or f"{team}-add")

    def usage(self, field="requests"):
        counts = Counter()
        for row in self.press.command("usage")["rows"]:
            counts[row["name"]] += row[field]
        return Counter({team: counts[team] for team in TEAMS})

    def update(self, team, *flags):
        self.press.command("certs" if team == "line" else "keys", "update", team, *flags)


class Traffic:
    """Each team calls each gateway without a pause, and counts its results."""

    def __init__(self, teams):
        self.teams, self.results, self.stopped = teams, [], threading.Event()

    def send(self, team, gateway):
        while not self.stopped.wait(0.02):
            self.results.append((team, self.teams.send(team, gateway)))

    def count(self, result):
        return Counter(team for team, seen in list(self.results) if seen == result)

    def wait_for_more(self, result, count=3):
        before = self.count(result)
        self.teams.wait_until(lambda: all(self.count(result)[team] >= before[team] + count for team in TEAMS), 120)

    def __enter__(self):
        self.threads = ThreadPoolExecutor(6)
        self.senders = [self.threads.submit(self.send, team, gateway) for team in TEAMS for gateway in self.teams.gateways]
        return self

    def __exit__(self, *_):
        self.stopped.set()
        self.threads.shutdown()
        for sender in self.senders:
            sender.result()


@pytest.fixture(scope="module")
def teams(tmp_path_factory):
    # The quotas are monthly, and must not return meanwhile.
    while (datetime.now(UTC) + timedelta(minutes=10)).month != datetime.now(UTC).month:
        time.sleep(1)
    settings = {"LINESIDE__GATEWAY__KEYS": "required", "LINESIDE__NODE__SESSIONS": "1", "LINESIDE__NODE__QUEUE_MAX": "8"}
    with Teams(tmp_path_factory.mktemp("teams"), ["add", "slow-add"], settings) as teams:
        teams.start()
        yield teams


def restart_in_turn(teams, between):
    for gateway in teams.gateways:
        assert gateway.stop() == 0
        teams.wait_for(gateway.start())
        between()


def test_usage_equals_the_clients_own_counts_while_the_gateways_restart(teams):
    before = teams.usage()
    with Traffic(teams) as traffic:
        traffic.wait_for_more("OK")
        restart_in_turn(teams, lambda: traffic.wait_for_more("OK"))
    assert teams.usage() - before == traffic.count("OK")
    assert teams.usage("rows") == teams.usage()
    rows = csv.DictReader(io.StringIO(teams.gate.run("usage", "--csv").stdout))
    assert Counter({row["name"]: int(row["requests"]) for row in rows if row["model"] == f"{row['name']}-add"}) == teams.usage()


def test_no_team_reaches_the_model_of_another(teams):
    before = teams.usage("rejected")
    for team, other in zip(TEAMS, TEAMS[1:] + TEAMS[:1], strict=True):
        for gateway in teams.gateways:
            assert teams.send(team, gateway, f"{other}-add") in {"PERMISSION_DENIED", "MODEL_NOT_FOUND"}
    assert (teams.usage("rejected") - before).keys() >= {"shop", "lab"}


def test_a_quota_holds_across_gateways_and_restarts(teams):
    # `line` has had a quota from the start, and a first quota counts from the moment at which it is set.
    limits = {"shop": 60, "lab": 60, "line": teams.usage()["line"] + 12}
    for team, limit in limits.items():
        teams.update(team, "--quota", f"requests={limit}/month")
    quotas = lambda gateway: {row["name"]: row["limit"] for row in gateway.command("usage")["quotas"]}
    teams.wait_until(lambda: all(quotas(gateway) == limits for gateway in teams.gateways))
    with Traffic(teams) as traffic:
        restart_in_turn(teams, lambda: None)
        traffic.wait_for_more("RATE_LIMITED", 6)
    served = traffic.count("OK")
    assert served["shop"] <= 60 and served["lab"] <= 60 and served["line"] <= 12, served

    def is_spent():
        served.update(team for team in TEAMS for gateway in teams.gateways if teams.send(team, gateway) == "OK")
        return served >= Counter(shop=60, lab=60, line=12)

    teams.wait_until(is_spent)
    assert served == Counter(shop=60, lab=60, line=12)
    response = request(teams.gate.http, "POST", "/v2/models/shop-add/infer", BODY, {"X-Api-Key": teams.secrets["shop"]})
    returns = (datetime.now(UTC).replace(day=28) + timedelta(days=4)).replace(day=1, hour=0, minute=0, second=0)
    assert (response.status, response.json()["limit"]) == (429, "quota")
    assert f"returns at {returns:%Y-%m-%dT%H:%M}" in response.json()["error"]
    assert abs(int(response.headers["retry-after"]) - (returns - datetime.now(UTC)).total_seconds()) < 60
    teams.wait_until(lambda: teams.press.run("status").stdout.count("shop has used all of its quota requests=60/month") == 1)
    for team in TEAMS:
        teams.update(team, "--quota", "requests=100000/month" if team == "line" else "none")
        teams.wait_until(lambda team=team: all(teams.send(team, gateway) == "OK" for gateway in teams.gateways))


def test_a_rotated_key_keeps_its_history_and_both_secrets_work_for_a_time(teams):
    old, before = teams.secrets["shop"], teams.usage()["shop"]
    new = teams.secrets["shop"] = teams.press.command("keys", "rotate", "shop")["key"]
    teams.wait_until(lambda: teams.gate.fetch("/v2", headers={"X-Api-Key": new}))
    assert [over_http(teams.gate, key, "shop-add") for key in (old, new)] == ["OK", "OK"]
    assert over_http(teams.gate, new, "lab-add") == "PERMISSION_DENIED"
    assert teams.usage()["shop"] == before + 2
    teams.secrets["shop"] = teams.press.command("keys", "rotate", "shop", "--grace", "0s")["key"]
    teams.wait_until(lambda: not any(teams.gate.fetch("/v2", headers={"X-Api-Key": key}) for key in (old, new)))
    assert teams.send("shop", teams.gate) == "OK"
    assert "keys rotate" in teams.press.run("keys", "create", "--name", "shop").stderr


def test_a_flood_rejects_no_request_of_a_high_priority_and_leaves_a_share_to_a_low_one(teams):
    keys = {it: teams.key(it, "--priority", it) for it in ["high", "normal", "low"]}
    teams.gate.wait_for_models(["slow-add"])
    teams.wait_until(lambda: teams.gate.fetch("/v2", headers={"X-Api-Key": keys["low"]}))
    statuses, stopped = [], threading.Event()

    def send(priority):
        # No request can raise its client's priority.
        headers = {"X-Api-Key": keys[priority], "X-Priority": "1"}
        response = teams.gate.post("/v2/models/slow-add/generate", {"a": [1], "b": [2], "rounds": [500]}, headers)
        statuses.append((priority, response.status))

    def flood(priority):
        while not stopped.wait(0.05):
            send(priority)

    with ThreadPoolExecutor(36) as threads:
        floods = threads.map(flood, ["normal"] * 30 + ["low"] * 6)
        try:
            teams.wait_until(lambda: ("normal", 503) in statuses)
            statuses.clear()
            teams.wait_until(lambda: [send("high") for _ in range(20)] and {("low", 200), ("normal", 503)} <= set(statuses))
        finally:
            stopped.set()
        list(floods)
    assert {status for priority, status in statuses if priority == "high"} == {200}


def test_a_crashed_gateway_is_named_and_keeps_what_it_had_saved_by_itself(teams):
    key, saved = teams.key("guest"), teams.gate.data_dir / "usage"
    teams.wait_until(lambda: teams.gate.fetch("/v2", headers={"X-Api-Key": key}))
    assert over_http(teams.gate, key, "lab-add") == "OK"
    teams.wait_until(lambda: any('"guest"' in it.read_text() for it in saved.glob("*.json")))
    teams.gate.kill()
    done = teams.press.run("usage", "--json")
    assert (done.returncode, json.loads(done.stdout)["missing"]) == (3, ["gate"])
    teams.wait_for(teams.gate.start())
    teams.press.command("keys", "revoke", "guest")
    assert [row["requests"] for row in teams.press.command("usage", "--client", "guest")["rows"]] == [1]
