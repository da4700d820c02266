"""A released plant is upgraded while it runs: with a standby and required keys, or with clients that have no key."""

import collections
import contextlib
import itertools
import json
import os
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from cables import TENSOR_BYTES, Request, upload, write_models
from harness import ROOT, TIMEOUT_S, fetch, request, run
from harness.lan import ADDRESSES
from harness.virtual_ip import Site
from line import PROGRAM, serves
from pair import Pair

pytestmark = pytest.mark.full

MBIT = {"press": 1000, "weld": 100, "paint": 30}
OTHER_MBIT = 100
PAUSE_S = 0.1
# The active member, which is also the CA host, goes between the two others.
ORDER = ["weld", "press", "paint"]


@contextlib.contextmanager
def one_core():
    """A process that this thread starts meanwhile inherits the limit."""
    cores = os.sched_getaffinity(0)
    os.sched_setaffinity(0, {min(cores)})
    try:
        yield
    finally:
        os.sched_setaffinity(0, cores)


def released_binary():
    return Path(subprocess.check_output([ROOT / "tests/released/binary", "54defd9"], text=True).strip())


class Clients:
    """Send tensors of a few bytes and of 602 KB to each gateway in turn, and compare the echo."""

    def __init__(self, pair, key):
        self.pair, self.key, self.served, self.has_ended = pair, key, collections.Counter(), threading.Event()
        self.threads = ThreadPoolExecutor()
        self.running = [self.threads.submit(self.repeat, size) for size in [8, 16, TENSOR_BYTES]]

    def send(self, number, what):
        """Tries the next gateway only if this one has closed its port, or responds that it is not available."""
        responses = []
        for turn in range(len(ORDER)):
            name = ORDER[(number + turn) % len(ORDER)]
            with contextlib.suppress(ConnectionRefusedError):
                responses.append(response := request(f"{ADDRESSES[name]}:8080", "POST", what.path, what.body, what.headers))
                if response.status != 503 or response.json()["executed"] != "no":
                    return name, response
        pytest.fail(f"no gateway took the request: {responses}")

    def repeat(self, size):
        what, numbers = upload(size, "same"), itertools.count()
        what = what.with_header("X-Api-Key", self.key) if self.key else what
        with self.pair.lan.inside("hq"):
            while not self.has_ended.wait(PAUSE_S):
                name, response = self.send(next(numbers), what)
                assert response.status == 200 and response.body.endswith(what.body[-size:]), (name, response.body[:500])
                self.served[name, size] += 1

    def wait_for_more(self):
        """Until each gateway has served each client several more times."""
        before = self.served.copy()

        def has_more():
            for client in self.running:
                if client.done():
                    client.result()
            return sum(count >= 5 for count in (self.served.copy() - before).values()) == len(ORDER) * len(self.running)

        self.pair.wait_until(has_more, 3 * TIMEOUT_S)

    def close(self):
        self.has_ended.set()
        self.threads.shutdown()
        for client in self.running:
            client.result()


class KeylessClients(Clients):
    """Also submit jobs and upload files."""

    def __init__(self, site):
        super().__init__(site, None)
        # The path of each job's output and of each file's content, with the bytes that it must contain.
        self.stored = {}
        self.running.append(self.threads.submit(self.store))

    def store(self):
        numbers = itertools.count()
        with self.pair.lan.inside("hq"):
            while not self.has_ended.wait(3 * PAUSE_S):
                job = upload(8 + (number := next(numbers)), "same").with_header("Prefer", "respond-async")
                name, response = self.send(number, job)
                assert response.status == 202, response
                self.stored[f"/v1/predictions/{response.json()['id']}/output"] = job.body[-8 - number :]

                line = json.dumps({"custom_id": f"part-{number}", "method": "POST", "url": "/v2/models/same/infer", "body": {}})
                part = '--b\r\nContent-Disposition: form-data; name="{}"{}\r\n\r\n{}\r\n'.format
                form = part("purpose", "", "batch") + part("file", '; filename="parts.jsonl"', line) + "--b--\r\n"
                file = Request("/v1/files", form.encode(), {"Content-Type": "multipart/form-data; boundary=b"})
                _, response = self.send(number, file)
                assert response.status == 200, response
                self.stored[f"/v1/files/{response.json()['id']}/content"] = line.encode()
                self.served[name, "stored"] += 1

    def check_stored(self):
        """Every gateway returns all that any has acknowledged."""
        with self.pair.lan.inside("hq"):
            for (path, content), name in itertools.product(self.stored.copy().items(), ORDER):

                def has_content(path=path, content=content, name=name):
                    response = request(f"{ADDRESSES[name]}:8080", "GET", path)
                    # 202: the job still runs. 503: its member has only just returned.
                    assert response.status in (200, 202, 503), (name, path, response)
                    return content in response.body

                self.pair.wait_until(has_content)


def test_keyless_clients_lose_nothing_in_an_upgrade_after_the_step_of_the_changelog(tmp_path):
    released = released_binary()
    # The machines cannot download it.
    run("runtime", "install", binary=PROGRAM).check_returncode()
    with contextlib.ExitStack() as cleanup:
        site = Site(tmp_path, cleanup)
        site.lan.add("hq")
        models = str(write_models(tmp_path / "models"))
        press = site.add_member("press", ["--name", "press", "--models", models], released).start()
        for name in "weld", "paint":
            member = site.add_member(name, ["--name", name], released)
            member.join_token = press.command("token", "create")["token"]
            member.start()

        def settle():
            site.wait_until(lambda: all(serves(site.members[at], name, ["same"]) for at in ORDER for name in ORDER))

        def secret(name):
            with site.lan.inside(name):
                return site.wait_until(lambda: fetch("127.0.0.1:8080", "/v1/webhooks/default/secret")).json()

        settle()
        secrets = [secret(name) for name in ORDER]
        with contextlib.closing(KeylessClients(site)) as clients:
            clients.wait_for_more()
            press.command("config", "set", "gateway.keys=optional")
            for name in ORDER:
                assert site.members[name].stop() == 0, site.logs()
                site.members[name].binary = PROGRAM
                site.members[name].start()
                settle()
                clients.wait_for_more()
                clients.check_stored()
        assert [secret(name) for name in ORDER] == secrets
        print(f"{clients.served.total()} requests, {len(clients.stored)} jobs and files")

        # Only the step has admitted these clients.
        press.command("config", "unset", "gateway.keys")
        with site.lan.inside("hq"):
            assert {request(f"{ADDRESSES[name]}:8080", "GET", "/v1/models").status for name in ORDER} == {401}


def test_three_members_upgrade_without_a_failed_request_or_part(tmp_path):
    released = released_binary()
    with contextlib.ExitStack() as cleanup:
        pair = Pair(tmp_path, cleanup, binary=released)
        with one_core():
            pair.join("paint", binary=released)
        pair.lan.add("hq")
        for name in pair.lan.machines:
            pair.lan.limit(name, MBIT.get(name, OTHER_MBIT))
        pair.press.command("models", "push", write_models(tmp_path / "echoes") / "same", timeout=3 * TIMEOUT_S)
        pair.start_line("modbus")

        create = lambda name, *flags: pair.press.command("keys", "create", "--name", name, *flags)["key"]
        key, limited, revoked = create("mes"), create("limited", "--rate", "1", "--burst", "1"), create("revoked")
        pair.press.command("keys", "revoke", "revoked")
        for name, member in pair.members.items():
            member.api_key = create(name, "--role", "engineer", "--rate", "1000")
        pair.push("press", '[gateway]\nkeys = "required"\nrate_per_second = 100\nburst = 100')

        def status(name, key):
            what = upload(8, "same").with_header("X-Api-Key", key)
            return pair.members[name].post(what.path, what.body, what.headers).status

        def settle():
            pair.wait_until(lambda: all(serves(pair.members[at], name, ["same"]) for at in ORDER for name in ORDER))
            pair.settle()
            for name in ORDER:
                assert [status(name, wrong) for wrong in ["", revoked]] == [401, 401]
                pair.wait_until(lambda name=name: status(name, limited) == 429)

        versions = lambda: [row["member"]["software"] for row in pair.press.rpc("cluster.members")["members"]]
        settle()
        assert versions() == ["0.7.0"] * len(ORDER)
        with contextlib.closing(Clients(pair, key)) as clients:
            clients.wait_for_more()
            for name in ORDER:
                pair.members[name].binary = PROGRAM
                with one_core() if name == "paint" else contextlib.nullcontext():
                    pair.restart(name)
                settle()
                clients.wait_for_more()
                pair.convey(10)
        pair.check()
        assert any(one.part.is_bad for one in pair.conveyor.outcomes)
        assert versions() == [run("--version", binary=PROGRAM).stdout.split()[1]] * len(ORDER)
        print(f"{clients.served.total()} requests, {len(pair.conveyor.outcomes)} parts")
