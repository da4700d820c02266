"""Gateways are learned and replaced, and only what is safe is sent twice."""

import asyncio
import json
import multiprocessing
import socket
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor

import httpx
import lineside_client as lineside
import numpy as np
import pytest
from fake import disconnect, forward, hang, lose_power, reject, respond, trickle
from harness import free_port
from lineside_client import AsyncClient, Client
from lineside_client._failover import Request, TimeLeft
from lineside_client._gateways import Gateways, addresses_of
from lineside_client._pool import IN_FLIGHT_MAX

TOKEN = b'data: {"model": "talk", "choices": [{"delta": {"content": "?"}}]}\n\n'
DRAINING = {"error": {"message": "leaving", "code": "draining"}}


def addends(number=1):
    return {"a": np.array([number], "f4"), "b": np.array([2], "f4")}


def add(client, number=1, **options):
    return client.infer("add", addends(number), **options)["sum"].tolist()[0]


def url(member, scheme="http"):
    return f"{scheme}://{member.http}"


def closed_port():
    return f"http://127.0.0.1:{free_port()}"


def failure(kind, call):
    with pytest.raises(kind) as caught:
        call()
    return caught.value


@pytest.mark.parametrize("count", [500, pytest.param(5000, marks=pytest.mark.full)])
def test_no_request_is_lost_while_its_gateway_is_killed(gate, count):
    def send(number):
        if number == count // 2:
            assert client.gateways[0] == url(gate)
            gate.kill()
        return add(client, number)

    with Client(url(gate)) as client, ThreadPoolExecutor(4) as threads:
        assert list(threads.map(send, range(count))) == [number + 2 for number in range(count)]
        assert client.gateways[-1] == url(gate)


def test_no_task_loses_a_request_while_its_gateway_is_killed(gate):
    async def work(client, numbers):
        for number in numbers:
            if number == 200:
                gate.kill()
            assert (await client.infer("add", addends(number)))["sum"].tolist() == [number + 2]

    async def main():
        numbers = iter(range(400))
        async with AsyncClient(url(gate)) as client:
            await asyncio.gather(*(work(client, numbers) for _ in range(8)))
            assert client.gateways[-1] == url(gate)

    asyncio.run(main())


def test_a_thousand_tasks_at_once_get_their_own_responses(press):
    async def main():
        async with AsyncClient(url(press), timeout=60) as client:
            return await asyncio.gather(*(client.infer("add", addends(number)) for number in range(1000)))

    assert [result["sum"].tolist() for result in asyncio.run(main())] == [[number + 2] for number in range(1000)]


def test_a_task_waits_for_a_connection_until_its_timeout_or_a_cancellation(fake, press):
    gateway = fake(*[hang] * IN_FLIGHT_MAX, forward(press))

    async def main():
        async with AsyncClient([gateway.url, closed_port()], discover=False, timeout=60) as client:
            tasks = []
            while len(gateway.requests) < IN_FLIGHT_MAX:
                if len(tasks) == len(gateway.requests):
                    tasks.append(asyncio.create_task(client.infer("add", addends())))
                await asyncio.sleep(0.001)
            with pytest.raises(lineside.DeadlineExceeded) as caught:
                await client.infer("add", addends(), timeout=0.1)
            assert (caught.value.executed, client.gateways[0]) == ("no", gateway.url)
            tasks[0].cancel()
            assert (await client.infer("add", addends()))["sum"].tolist() == [3]
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)

    asyncio.run(main())


def test_an_async_client_works_in_one_event_loop_after_another(press):
    client = AsyncClient(url(press))
    assert [asyncio.run(client.infer("add", addends()))["sum"].tolist() for _ in range(2)] == [[3], [3]]
    asyncio.run(client.aclose())


def test_a_forked_process_leaves_its_parent_s_connection_alone(fake, press):
    def keep_alive(handler):
        handler.protocol_version, handler.close_connection = "HTTP/1.1", False
        forward(press)(handler)

    gateway = fake(keep_alive)
    with Client(gateway.url, discover=False) as client:
        add(client)
        child = multiprocessing.get_context("fork").Process(target=add, args=[client])
        child.start()
        child.join()
        assert (child.exitcode, add(client)) == (0, 3)
    before, forked, after = (one.client_address for one in gateway.requests)
    assert before == after != forked


def test_a_machine_without_power_is_left_long_before_the_timeout(fake, press):
    async def in_a_task(urls):
        async with AsyncClient(urls, discover=False, timeout=30) as client:
            return (await client.infer("add", addends()))["sum"].tolist()

    dead = fake(lose_power)
    with Client([dead.url, url(press)], discover=False, timeout=30) as client, ThreadPoolExecutor() as threads:
        task = threads.submit(asyncio.run, in_a_task([dead.url, url(press)]))
        assert (add(client), task.result(), len(dead.requests)) == (3, [3], 2)


def test_gateways_are_learned_from_the_first_that_responds(connect, cluster, gate):
    dead = closed_port()
    client = connect([dead, url(gate)])
    assert add(client) == 3
    assert client.gateways[0] == url(gate)
    assert set(client.gateways) == {dead, *map(url, cluster.running())}


def test_gateways_that_left_or_are_another_machine_s_loopback_are_not_kept():
    row = lambda http, state="alive": {"state": state, "member": {"http": http}}
    gateways = Gateways(["https://press.example"], discover=True)
    assert gateways.claim_discovery(0) and not gateways.claim_discovery(0.5)
    rows = [row("192.0.2.1:80"), row("[2001:db8::1]:80"), row("127.0.0.1:80"), row(None)]
    gateways.learn("https://press.example", addresses_of(rows), 0)
    assert gateways.urls == ["https://press.example", "https://192.0.2.1:80", "https://[2001:db8::1]:80"]
    assert not gateways.claim_discovery(29) and gateways.claim_discovery(30)
    gateways.learn("https://press.example", addresses_of([row("192.0.2.1:80", "left"), {"state": "alive"}]), 30)
    assert gateways.urls == ["https://press.example"]


def test_after_https_a_plain_gateway_is_not_used(cluster, gate, ca, create_key):
    key = create_key("roaming")
    with Client(url(cluster["weld"], "https"), ca=ca, api_key=key) as client:
        assert add(client) == 3
        assert set(client.gateways) == {url(member, "https") for member in cluster.running()}
        client._gateways.demote(url(cluster["weld"], "https"))
        assert add(client) == 3 and client.gateways[0] == url(cluster["press"], "https")
    with Client(url(gate, "https"), ca=ca, api_key=key, timeout=0.3) as client:
        assert failure(lineside.Unavailable, lambda: add(client)).code == "UNREACHABLE"


def test_a_private_ca_must_be_given(connect, press, ca):
    assert add(connect(url(press, "https"), ca=ca)) == 3
    start = time.monotonic()
    error = failure(lineside.Unavailable, lambda: add(connect(url(press, "https"), timeout=30)))
    assert error.code == "UNTRUSTED" and "certs ca" in error.message and time.monotonic() - start < 20


def test_an_untrusted_learned_gateway_does_not_hide_an_outage(press):
    off = closed_port().replace("http", "https")
    with Client(off, timeout=1) as client:
        client._gateways.learn(off, [press.http], time.monotonic())
        assert failure(lineside.Unavailable, lambda: add(client)).code == "UNREACHABLE"
        failure(lineside.DeadlineExceeded, lambda: client.wait_job("any", timeout=1))


def test_a_learned_gateway_that_needs_a_key_does_not_break_a_client_without_one(fake, press):
    local, remote = fake(disconnect, disconnect, forward(press)), fake(reject(401, "UNAUTHENTICATED", retryable=False))
    off = closed_port()
    with Client(local.url) as client:
        client._gateways.learn(local.url, [remote.url.removeprefix("http://")], time.monotonic())
        assert add(client) == 3 and remote.requests
        assert client.gateways[0] == local.url
    # The last attempt without a key may begin just before the timeout.
    cases = [(None, 1, {"UNREACHABLE", "DEADLINE_EXCEEDED_RUNNING"}), ("lsk_revoked", 30, {"UNAUTHENTICATED"})]
    for key, timeout, codes in cases:
        with Client(off, api_key=key, timeout=timeout) as client:
            client._gateways.learn(off, [remote.url.removeprefix("http://")], time.monotonic())
            assert failure(lineside.LinesideError, lambda client=client: add(client)).code in codes


def test_a_default_key_learns_the_gateways_and_its_scope_applies(cluster, press, gate, create_key, caplog):
    with Client(url(press), api_key=create_key("narrow", "--model", "add")) as client:
        assert add(client) == 3
        failure(lineside.PermissionDenied, lambda: client.embed("embed", "text"))
        assert set(client.gateways) == {url(member) for member in cluster.running()} and "cannot learn" not in caplog.text
    with Client(url(press), api_key="lsk_wrong") as client:
        for call in (lambda: add(client), lambda: client.embed("embed", "text")):
            assert failure(lineside.Unauthenticated, call).code == "UNAUTHENTICATED"


@pytest.mark.parametrize("step", [disconnect, reject(503, "DRAINING"), respond(502, b"<html>"), reject(502, "LOST", "maybe")])
def test_a_stateless_request_goes_to_the_next_gateway(connect, fake, press, step):
    first = fake(step)
    assert add(connect([first.url, url(press)], discover=False)) == 3
    assert len(first.requests) == 1


@pytest.mark.parametrize(
    "step,code",
    [
        (reject(502, "LOST", "maybe", retryable=False), "LOST"),
        (reject(401, "UNAUTHENTICATED", retryable=False), "UNAUTHENTICATED"),
        (reject(404, "MODEL_NOT_FOUND"), "MODEL_NOT_FOUND"),
        (reject(429, "RATE_LIMITED", retry_after_ms=60_000), "RATE_LIMITED"),
        (respond(200, b"<html>"), "BAD_RESPONSE"),
        (respond(307, b"", {"Location": "/elsewhere"}), "BAD_RESPONSE"),
    ],
)
def test_other_errors_end_the_request(connect, fake, step, code):
    first, second = fake(step), fake(disconnect)
    assert failure(lineside.LinesideError, lambda: add(connect([first.url, second.url], discover=False))).code == code
    assert (len(first.requests), second.requests) == (1, [])


def test_a_busy_gateway_gets_its_pause_and_the_time_that_is_left(connect, fake, press):
    busy = fake(reject(503, "BUSY", retry_after_ms=200), forward(press))
    assert add(connect([busy.url, closed_port()], discover=False)) == 3
    first, second = (int(one.headers["X-Request-Timeout-Ms"]) for one in busy.requests)
    assert second <= first - 199 and first <= 10_000


def test_a_request_that_breaks_connections_is_sent_three_times(connect, fake):
    gateway = fake(disconnect)
    error = failure(lineside.Unavailable, lambda: add(connect(gateway.url, discover=False)))
    assert (error.code, error.executed, len(gateway.requests)) == ("LOST", "maybe", 3)


@pytest.mark.parametrize("step", [hang, trickle])
def test_the_timeout_holds_and_the_next_request_goes_elsewhere(connect, fake, press, step):
    client = connect([fake(step).url, url(press)], discover=False)
    failure(lineside.DeadlineExceeded, lambda: add(client, timeout=0.5))
    assert add(client) == 3


def test_each_phase_of_a_request_gets_only_the_time_that_is_left(fake):
    """Holds httpx to reading each timeout late, which its documents do not promise."""
    now = [0.0]
    timeout = TimeLeft(Request("GET", "/", 60, deadline=60), lambda: now[0])
    gateway = fake(lambda handler: (respond(200, b"")(handler), hang(handler)))
    with httpx.HTTPTransport() as transport:
        response = transport.handle_request(httpx.Request("GET", gateway.url, extensions={"timeout": timeout}))
        now[0], start = 60, time.monotonic()
        failure(httpx.ReadTimeout, response.read)
        assert time.monotonic() - start < 30


def test_a_step_of_a_sequence_is_sent_once(connect, fake):
    gateway = fake(disconnect)
    client = connect([closed_port(), gateway.url], discover=False)
    error = failure(lineside.Unavailable, lambda: add(client, parameters={"sequence_id": 1}))
    assert (error.executed, len(gateway.requests)) == ("maybe", 1)


def test_a_job_whose_response_is_lost_is_stored_once(connect, cluster, fake, gate, press):
    direct = connect(url(press))
    before = {job.id for job in direct.list_jobs().jobs}
    lossy = fake(forward(press, deliver=False), forward(press))
    job = connect([closed_port(), lossy.url, url(cluster["weld"])], discover=False).submit_job("add", addends())
    assert {job.id for job in direct.list_jobs().jobs} - before == {job.id} and len(lossy.requests) == 2
    direct.wait_job(job.id)


def test_a_job_that_may_be_stored_never_goes_to_another_gateway(connect, fake):
    first = fake(respond(503, DRAINING))
    second = fake(disconnect, respond(503, DRAINING), reject(401, "UNAUTHENTICATED", retryable=False))
    client = connect([first.url, second.url], discover=False)
    error = failure(lineside.Unauthenticated, lambda: client.submit_job("add", addends()))
    assert (error.executed, error.gateway, len(first.requests)) == ("maybe", second.url, 1)


@pytest.mark.parametrize("is_stored", [True, False])
def test_a_job_whose_gateway_dies_exists_once(connect, cluster, fake, press, is_stored):
    def die(handler):
        if is_stored:
            forward(press, deliver=False)(handler)
        handler.server.shutdown()
        handler.server.socket.close()

    direct = connect(url(press))
    before = {job.id for job in direct.list_jobs().jobs}
    job = connect([fake(die).url, url(cluster["weld"])], discover=False).submit_job("add", addends(), timeout=10)
    assert {job.id for job in direct.list_jobs().jobs} - before == {job.id}


def test_an_idempotency_key_holds_at_every_gateway(connect, cluster):
    key = uuid.uuid4().hex
    jobs = [connect(url(cluster[name])).submit_job("add", addends(), idempotency_key=key) for name in ("press", "weld")]
    assert jobs[0].id == jobs[1].id != connect(url(cluster["weld"])).submit_job("add", addends(), idempotency_key=key[1:]).id


def test_an_oversized_body_is_reported_as_that(client):
    error = failure(lineside.InvalidRequest, lambda: client.predict("surface-defects", bytes(80 << 20)))
    assert (error.code, error.status, error.executed) == ("LIMIT_EXCEEDED", 413, "no")


def test_waiting_for_a_job_outlasts_an_outage(fake, press):
    with Client(url(press)) as direct, Client(fake(*[disconnect] * 3, forward(press)).url, discover=False) as client:
        assert client.wait_job(direct.submit_job("add", addends()).id).output["sum"] == 3


@pytest.mark.parametrize("end", [b"", b"data: %s\n\n" % json.dumps(DRAINING).encode()], ids=["cut", "error"])
def test_a_stream_fails_over_only_before_its_first_token(connect, fake, press, end):
    client = lambda body: connect([fake(respond(200, body)).url, url(press)], discover=False)
    assert "".join(part.text for part in client(end).generate_stream("talk", "hi", max_tokens=3)) == "abc"

    stream = client(TOKEN + end).generate_stream("talk", "hi", max_tokens=3)
    assert next(stream).text == "?"
    assert failure(lineside.Unavailable, lambda: next(stream)).executed == "maybe"
    # Here the user has seen nothing, so the response begins again.
    assert client(TOKEN + end).generate("talk", "hi", max_tokens=3).text == "abc"


def test_closing_a_stream_closes_its_connection(connect, fake):
    closed = threading.Event()

    def step(handler):
        respond(200, TOKEN)(handler)
        handler.rfile.read()
        closed.set()

    stream = connect(fake(step).url, discover=False).generate_stream("talk", "hi")
    next(stream)
    assert not closed.is_set()
    stream.close()
    assert closed.wait(30)


def test_bookkeeping_takes_no_token_of_a_slow_key(connect, press):
    key = press.command("keys", "create", "--name", uuid.uuid4().hex, "--rate", "5/day", "--burst", "2")["key"]
    marked = {"X-Api-Key": key, "X-Lineside-Lookup": "1"}
    press.wait_until(lambda: press.fetch("/v2/models/add", headers=marked))
    client = connect(url(press), api_key=key, timeout=5)
    assert client.infer("add", {"a": [1], "b": [2]})["sum"].tolist() == [3]
    assert client.wait_job(client.submit_job("add", addends()).id).output["sum"] == 3
    assert len(client.gateways) > 1
    failure(lineside.RateLimited, lambda: add(client))
    call = {"jsonrpc": "2.0", "id": 1, "method": "models.list"}
    assert httpx.post(f"{url(press)}/rpc", json=call, headers=marked).json()["error"]["data"]["name"] == "RATE_LIMITED"


def test_the_timeout_holds_during_a_slow_upload(connect):
    def read_slowly():
        with listener.accept()[0] as connection:
            while not is_over.wait(0.01) and connection.recv(16 << 10):
                pass

    is_over = threading.Event()
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(1) as thread:
        thread.submit(read_slowly)
        client, began = connect(f"http://127.0.0.1:{listener.getsockname()[1]}", discover=False), time.monotonic()
        try:
            # It would take a minute.
            failure(lineside.DeadlineExceeded, lambda: client.predict("color", bytes(100 << 20), timeout=2))
        finally:
            is_over.set()
        assert time.monotonic() - began < 30
