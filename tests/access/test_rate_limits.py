"""Rate limits as an operator sets, changes and sees them, on clusters of their own."""

import contextlib
import json
import re
import threading
import time
from collections import Counter
from urllib.parse import quote

import pytest
from harness import ROOT, Cluster, Member
from harness.prometheus import Prometheus
from users import User, socket_call

INFER = ("POST", "/v2/models/add/generate", {"a": [1], "b": [2]})
FAST, SLOW = '"client";q=10;w=1', '"client";q=1;w=2'


@contextlib.contextmanager
def two_gateways(home):
    with Cluster(home, ["add"]) as cluster:
        press = cluster.add("press", settings={"LINESIDE__MEMBER__LABELS": "line=4"})
        gate = cluster.processes["gate"] = Member(home, "gate", role="gateway")
        gate.join_token = press.command("token", "create", "--role", "gateway")["token"]
        gate.start().wait_for_models(["add"])
        yield cluster, press, gate


def create(cluster, name, *flags):
    made = cluster.founder.command("keys", "create", "--name", name, *flags)
    users = [User(member, made["key"]) for member in cluster.running()]
    cluster.wait_until(lambda: all(policy(user) != 401 for user in users))
    return made["id"], users


def policy(user):
    """The user's limit, from a route that takes no token."""
    response = user.send("GET", "/v2/models/add/ready")
    return response.status if response.status == 401 else response.headers.get("ratelimit-policy")


def next_section(socket, name):
    """A section of the web UI's feed, when it next changes."""
    deadline = time.monotonic() + 60
    while not (section := json.loads(socket.recv(timeout=30)).get("params", {}).get("result", {}).get(name)):
        assert time.monotonic() < deadline, f"the feed has no new section {name}"
    return section


def assert_feed_counts(user, limited):
    with user.socket() as socket:
        socket.send(json.dumps({"jsonrpc": "2.0", "id": 1, "method": "gateway.watch"}))
        user.member.wait_until(lambda: [sum(row["limited"]) for row in next_section(socket, "activity")["traffic"]] == [limited])


def counted(members, key):
    lines = "".join(member.fetch("/metrics").body.decode() for member in members)
    counts = Counter()
    for result, count in re.findall(rf'^lineside_key_requests_total{{key="{key}",result="(\w+)"}} (\d+)$', lines, re.M):
        counts[result] += int(count)
    return +counts


class Flood:
    """Sends 50 requests a second for each user, and keeps the time, status and policy of every response."""

    def __init__(self, users):
        self.responses, self.stopped = [], threading.Event()
        self.threads = [threading.Thread(target=self.send, args=[user]) for user in users]

    def send(self, user):
        while not self.stopped.wait(0.02):
            began, response = time.monotonic(), user.send(*INFER)
            seen = (response.status, response.headers.get("ratelimit-policy"))
            self.responses.append((user.member.name, began, time.monotonic(), *seen))

    def __enter__(self):
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, *_):
        self.stopped.set()
        for thread in self.threads:
            thread.join()

    def has_run(self, wanted, since, seconds):
        """Whether every gateway has applied this policy for so long."""
        times = {}
        for gateway, began, _, _, seen in list(self.responses):
            if seen == wanted and began > since:
                times.setdefault(gateway, []).append(began)
        return len(times) == len(self.threads) and all(own[-1] - own[0] >= seconds for own in times.values())


def test_a_key_goes_from_ten_a_second_to_thirty_a_minute_and_back_under_load(tmp_path):
    with two_gateways(tmp_path) as (cluster, press, gate), Prometheus(tmp_path, [press, gate], "500ms") as prometheus:
        key, users = create(cluster, "shop", "--rate", "10")
        _, (viewer, _) = create(cluster, "viewer")
        prometheus.wait_until(lambda: len(prometheus.query("lineside_key_requests_total")) >= 30)
        before = counted([press, gate], key)
        with Flood(users) as flood:
            for rate, wanted, seconds in [(None, FAST, 1), ("30/min", SLOW, 4.5), ("10", FAST, 1)]:
                since = time.monotonic()
                if rate:
                    assert press.command("keys", "update", key, "--rate", rate)["limit"]["rate"].startswith(rate)
                cluster.wait_until(lambda: flood.has_run(wanted, since, seconds))  # noqa: B023

        statuses = Counter(status for *_, status, _ in flood.responses)
        assert set(statuses) == {200, 429}
        assert counted([press, gate], key) - before == {"ok": statuses[200], "limited": statuses[429]}
        assert_feed_counts(viewer, statuses[429])
        for gateway in ["press", "gate"]:
            assert_within_buckets([response[1:] for response in flood.responses if response[0] == gateway])

        page = (ROOT / "docs/operations/rate-limits.md").read_text()
        limited, p99 = map(quote, re.findall(r"```promql\n(.*)\n```", page))
        prometheus.wait_until(lambda: [row["metric"] for row in prometheus.query(limited)] == [{"key": key}])
        slowest = max(ended - began for _, began, ended, status, _ in flood.responses if status == 200)
        prometheus.wait_until(lambda: [0 < float(row["value"][1]) < 2 * slowest for row in prometheus.query(p99)] == [True])
        assert "10/s, burst 10 -> 30/min, burst 1" in press.run("certs", "audit").stdout


def assert_within_buckets(responses):
    """Replays one gateway's responses against a token bucket: none is admitted too early, or rejected too late."""
    phases = []
    for began, ended, status, seen in responses:
        if not phases or phases[-1][0] != seen:
            phases.append((seen, []))
        phases[-1][1].append((began, ended, status))
    assert [seen for seen, _ in phases] == [FAST, SLOW, FAST]
    for seen, phase in phases:
        rate, burst = (10, 10) if seen == FAST else (0.5, 1)
        admitted = [(began, ended) for began, ended, status in phase if status == 200]
        assert len(admitted) <= burst + rate * (phase[-1][1] - phase[0][0])
        for began, _, status in phase:
            last = max((ended for _, ended in admitted if ended <= began), default=began)
            assert status == 200 or began - last < 1 / rate


def limited_calls(socket, count=8):
    return sum("error" in socket_call(socket, "models.list") for _ in range(count))


def test_an_open_socket_gets_the_new_limit_and_a_key_changes_none_beyond_its_own(press, with_key, operator):
    user = with_key("socket", "--rate", "1000", "--expires", "1h")
    key = user.call("auth.whoami")["id"]
    with user.socket() as socket:
        assert limited_calls(socket) == 0
        updated = operator.call("keys.update", id=key, rate="1/h", burst=2)
        assert updated["limit"] == {"rate": "1/h", "per_second": 1 / 3600, "burst": 2}
        assert limited_calls(socket) == 6
        assert operator.call("keys.update", id=key, rate=None)["limit"] is None
        assert limited_calls(socket) == 0

    narrow = with_key("carl", "--role", "operator", "--rate", "100.5", "--expires", "2h")
    assert "rate of 100.5" in narrow.error("keys.update", id=key, rate=1)
    operator.call("keys.update", id=key, rate=0.5)
    narrow.call("keys.update", id=key, rate="6030/min")
    for field, beyond in [("rate", "6031/min"), ("rate", None), ("burst", 102)]:
        assert "rate of 100.5" in narrow.error("keys.update", id=key, **{field: beyond})
    invalid: list[dict] = [{}, {"rate": 0}, {"rate": "often"}, {"burst": 0}, {"rate": None, "burst": 5}, {"quota": ["lots"]}]
    for fields in invalid:
        operator.error("keys.update", "INVALID_PARAMS", id=key, **fields)
    user.error("keys.update", id=key, rate=1000)
    assert re.search(rf"^{key} .* 6030/min, burst 101 ", press.run("keys", "list").stdout, re.M)


def test_calls_of_a_socket_jobs_and_logins_count_once(press, with_key, samples):
    user = with_key("counted", "--rate", "1/h", "--burst", "30")
    key = user.call("auth.whoami")["id"]
    before = counted([press], key)
    image = (ROOT / "models/samples/surface-defects/ok-00.png").read_bytes()
    job = press.post("/v2/models/surface-defects/predict", image, {"X-Api-Key": user.key, "Prefer": "respond-async, wait=20"})
    assert job.status == 200 and counted([press], key) - before == {"ok": 1}
    with user.socket() as socket:
        before = counted([press], key)
        limited = limited_calls(socket, 30)
        assert 0 < limited < 30 and counted([press], key) - before == {"ok": 30 - limited, "limited": limited}

    code = press.command("login")["url"].partition("#code=")[2]
    session, before = User(press, press.call("/v1/login", {"code": code})["key"]), counted([press], "login")
    session.call("auth.whoami")
    assert counted([press], "login") - before == {"ok": 1}


def test_a_new_key_comes_with_warnings_of_what_keeps_it_from_working(press, samples):
    said = press.run("keys", "create", "--name", "typo", "--model", "surface-defekts", "--model", "surface-*").stderr
    assert "keys are optional" not in said and said.count("no model matches") == 1
    assert "no model matches surface-defekts yet: did you mean surface-defects?" in said


def test_set_and_unset_are_pushes_with_checks_history_and_undo(tmp_path):
    with two_gateways(tmp_path) as (cluster, press, gate):

        def policies():
            return [policy(User(member)) for member in (press, gate)]

        for wrong, remedy in [("gateway.brust=5", "did you mean gateway.burst"), ("gateway.burst=0", "from 1 to")]:
            done = press.run("config", "set", "gateway.rate_per_second=1", wrong)
            assert done.returncode == 78 and remedy in done.stderr, done
        assert "did you mean gateway.burst" in press.run("config", "unset", "gateway.brust").stderr
        press.command("config", "set", "gateway.rate_per_second=1", "--check")
        assert policies() == [None, None]

        press.command("config", "set", "gateway.burst=7", "--to", "line=4")
        press.command("config", "set", "gateway.rate_per_second=0.5", "gateway.x_ratelimit=true")
        limited = policies()
        assert limited[0] == '"client";q=7;w=14' != limited[1] is not None
        gate.kill()
        press.wait_until(lambda: cluster.alive() == 1)
        press.command("config", "unset", "gateway.rate_per_second")
        assert press.command("config", "history")[0]["keys"] == ["gateway.rate_per_second (unset)"]
        gate.start()
        cluster.wait_until(lambda: cluster.alive() == 2 and policies() == [None, None])
        assert "x_ratelimit = true" in gate.run("config", "show").stdout

        press.command("config", "undo")
        assert policies() == limited
        press.command("config", "undo")
        assert policies() == [None, None]
        cluster.wait_until(lambda: press.run("status").returncode == 0)


@pytest.mark.full
def test_a_second_ca_host_updates_a_limit_while_the_first_is_down(tmp_path):
    with two_gateways(tmp_path) as (cluster, press, gate):
        _, (_, user) = create(cluster, "shop", "--rate", "2")
        press.command("keys", "update", "shop", "--rate", "30/min")
        press.command("certs", "add-host", "gate")
        press.wait_until(lambda: all(row["member"]["authority"] for row in cluster.members()))
        # A change at the new CA host must not set the limit back.
        gate.command("keys", "create", "--name", "other")
        press.wait_until(lambda: "other" in press.run("keys", "list").stdout)
        assert policy(user) == policy(user.at(press)) == SLOW

        press.kill()
        gate.command("keys", "update", "shop", "--rate", "10")
        assert policy(user) == FAST
        press.start()
        press.wait_until(lambda: policy(user.at(press)) == FAST)
