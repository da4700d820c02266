"""Redis streams, with redis-py."""

import json
import threading
import time

import pytest
import redis
from member import BrokerMember, add, add_many, assert_replaced, sum_of
from servers import PASSWORD, USER, Redis, Valkey

REQUESTS = 1000
STREAM = "lineside.add"


@pytest.fixture(scope="module", params=[Redis, Valkey])
def server(request, tmp_path_factory):
    with request.param(tmp_path_factory.mktemp("redis")) as server:
        yield server


@pytest.fixture(scope="module")
def press(server, tmp_path_factory):
    broker: dict = {"name": "mes", "kind": "redis", "url": f"redis://{USER}@127.0.0.1:{server.port}", "model": "add"}
    broker |= {"password_file": str(server.password_file)}
    secure = broker | {"name": "secure", "url": f"rediss://{USER}@127.0.0.1:{server.tls_port}/0", "stream": "secure"}
    secure |= server.tls | {"answers_max": 100}
    with BrokerMember(tmp_path_factory.mktemp("press"), [broker, secure]) as member:
        member.wait_for_brokers()
        yield member


def client(server):
    return redis.Redis("127.0.0.1", server.port, username=USER, password=PASSWORD)


class Asker(threading.Thread):
    """Sends requests until each is answered, as a program of the plant does: it connects again, and sends what is not sent."""

    def __init__(self, server, numbers):
        super().__init__(daemon=True)
        self.server, self.unsent, self.missing = server, sorted(numbers, reverse=True), set(numbers)
        self.answers, self.last = {}, "0"
        # So many requests stay unsent: otherwise all could be answered before the test gets to kill the server.
        self.held_back = 10

    def run(self):
        while self.missing:
            try:
                self.ask()
            except redis.exceptions.RedisError:
                time.sleep(0.5)

    def ask(self):
        with client(self.server) as server:
            while self.missing:
                for number in reversed(self.unsent[self.held_back :][-10:]):
                    fields = {"id": f"part-{number}", "reply_to": "mes.answers", "body": add(number, 1)}
                    server.xadd(STREAM, fields)
                    self.unsent.pop()
                for _, answers in server.xread({"mes.answers": self.last}, block=10 if self.unsent else 1000):
                    for self.last, answer in answers:
                        number = int(answer[b"id"].removeprefix(b"part-"))
                        self.answers[number] = answer[b"body"]
                        self.missing.discard(number)


def test_a_thousand_requests_outlive_their_broker(server, press):
    asker = Asker(server, range(REQUESTS))
    asker.start()
    press.wait_until(lambda: len(asker.answers) > REQUESTS // 4)
    server.kill()
    assert asker.missing, "half way"
    asker.held_back = 0
    press.wait_until(lambda: not press.broker("mes")["connected"])
    server.start()
    asker.join(90)
    assert not asker.missing, (len(asker.missing), press.logs())
    assert all(sum_of(asker.answers[number]) == number + 1 for number in range(REQUESTS))
    assert press.stored() == REQUESTS
    # What is done does not stay in the server's memory, but for the last one.
    press.wait_until(lambda: client(server).xlen(STREAM) <= 1)


@pytest.mark.full
def test_what_a_dead_member_had_taken_is_done_by_another(server, press):
    with client(server) as plant:
        # In one step: otherwise the member that lives would be quicker.
        with plant.pipeline() as step:
            for number in range(3):
                step.xadd("secure", {"body": add(number, 5)})
            step.xreadgroup(STREAM, "weld", {"secure": ">"})
            *ids, _taken = step.execute()
        assert plant.xpending("secure", STREAM)["pending"] == 3
        plant.xclaim("secure", STREAM, "weld", 0, ids, idle=120_000)
        answers = lambda: {answer[b"id"]: answer for _, answer in plant.xrange("secure.results")}
        told = press.wait_until(lambda: len(answers()) == 3 and answers())
        assert [sum_of(told[id][b"body"]) for id in ids] == [5, 6, 7]
        press.wait_until(lambda: plant.xpending("secure", STREAM)["pending"] == 0)


def test_whoever_sends_nonsense_is_told_and_holds_up_nobody(server, press):
    with client(server) as plant:
        # No stream can have that name, and where requests come from an answer would come back for ever.
        plant.set("a text", "")
        for address in ["a text", STREAM]:
            plant.xadd(STREAM, {"reply_to": address, "body": add(1, 1)})
        plant.xadd(STREAM, {"id": "odd", b"\xff": b"\xff", "reply_to": "clumsy", "body": "nonsense"})
        plant.xadd(STREAM, {"id": "bare", "reply_to": "clumsy", "data": add(1, 1)})
        plant.xadd(STREAM, {"id": "good", "reply_to": "clumsy", "body": add(1, 2)})
        answers = lambda: {answer[b"id"]: answer for _, answer in plant.xrange("clumsy")}
        told = press.wait_until(lambda: len(answers()) == 3 and answers())
        assert [told[id][b"status"] for id in [b"odd", b"bare", b"good"]] == [b"400", b"400", b"200"]
        assert "error" in json.loads(told[b"odd"][b"body"])
        press.wait_until(lambda: press.broker("mes")["unwanted"] == 2)
        press.wait_for_report("mes", "responses dropped: 2")
        # A server that lost everything has a new stream, and its group.
        plant.flushall()
        press.wait_until(lambda: plant.exists(STREAM))
        plant.xadd(STREAM, {"id": "later", "reply_to": "clumsy", "body": add(2, 2)})
        press.wait_until(lambda: b"later" in answers())


def source(server, **more):
    login = {"url": f"redis://{USER}@127.0.0.1:{server.port}", "password_file": str(server.password_file)}
    return {"name": "mes", "kind": "redis", "model": "add", **login, **more}


@pytest.mark.full
def test_a_response_above_the_size_limit_is_replaced(tmp_path):
    server = Redis(tmp_path / "redis")
    server.settings = ("proto-max-bulk-len 1mb",)
    with server, BrokerMember(tmp_path, [source(server)]) as press, client(server) as plant:
        plant.xadd(STREAM, {"body": add_many(110_000, id="part-7")})
        ((_, answer),) = press.wait_until(lambda: plant.xrange(f"{STREAM}.results"))
        assert_replaced(press, answer[b"body"], "part-7")


def test_a_server_older_than_6_2_is_named_as_the_cause(tmp_path):
    server = Redis(tmp_path / "redis")
    server.settings = ('rename-command XAUTOCLAIM ""',)
    with server, BrokerMember(tmp_path, [source(server)]) as press:
        press.wait_for_report("mes", "Redis 6.2 or newer")
