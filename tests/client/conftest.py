"""One cluster for the suite: `press` and `weld` serve models and HTTPS. `gate` is a plain gateway, and is killed."""

import asyncio
import inspect
import json
import ssl
from contextlib import ExitStack

import pytest
from fake import FakeGateway
from harness import Cluster, Member, fetch
from harness.scripted import CHATML, scripted_gguf
from lineside_client import AsyncClient, Client

MODELS = [
    "accumulate", "add", "add-fails", "anomaly", "echo", "echo-bf16", "embed", "part-finder", "surface-defects",
    "table-classes", "talk", "tray-inspection",
]  # fmt: skip
# A model that reasons and then calls a tool.
SCRIPT = ["<think>", "hm", "</think>", "<tool_call>", '{"name": "stop", ', '"arguments": {"line": ', "4}}", "</tool_call>"]
TEMPLATE = "{% for tool in tools or [] %}{{ tool | tojson }}{% endfor %}<tool_call></tool_call><think></think>" + CHATML


def add_member(cluster, name, role="up", **settings):
    member = Member(cluster.home, name, role=role, models=cluster.models, settings=settings)
    if cluster.processes:
        member.join_token = cluster.founder.command("token", "create", "--role", "node" if role == "up" else role)["token"]
    cluster.processes[name] = member
    member.spawn()


@pytest.fixture(scope="session")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("client"), MODELS) as cluster:
        scripted_gguf(cluster.models / "clerk.gguf", SCRIPT, TEMPLATE)
        scripted_gguf(cluster.models / "lines.gguf", ["a\u2028", "b\x85", "\n\ndata: é"])
        add_member(cluster, "press")
        cluster["press"].start()
        add_member(cluster, "weld")
        add_member(cluster, "gate", "gateway", LINESIDE__GATEWAY__TLS="off")
        for member in cluster.processes.values():
            member.start().wait_for_models([*MODELS, "clerk", "lines"])
        yield cluster


@pytest.fixture
def press(cluster):
    return cluster["press"]


@pytest.fixture
def gate(cluster):
    """Running, and aware of the other gateways."""
    gate = cluster["gate"].start()
    gate.wait_for_models(["add", "talk"])
    gateways = lambda: {(row.get("member") or {}).get("http") for row in gate.rpc("cluster.members").get("members", [])}
    cluster.wait_until(lambda: gateways() >= {member.http for member in cluster.running()})
    return gate


@pytest.fixture(scope="session")
def ca(cluster):
    file = cluster.home / "ca.pem"
    file.write_text(cluster.founder.run("certs", "ca").stdout)
    context = ssl.create_default_context(cafile=file)
    cluster.wait_until(lambda: all(fetch(cluster[name].http, "/livez", tls=context) for name in ("press", "weld")))
    return file


@pytest.fixture(scope="session")
def create_key(cluster):
    def create(name, *flags):
        key = cluster.founder.command("keys", "create", "--name", name, *flags)["key"]
        probe = json.dumps({"jsonrpc": "2.0", "id": 1, "method": "health"})
        cluster.wait_until(lambda: all(one.fetch("/rpc", probe, headers={"X-Api-Key": key}) for one in cluster.running()))
        return key

    return create


class Blocking:
    """An `AsyncClient` with the methods of `Client`, so that one test covers both."""

    def __init__(self, runner, client):
        self.runner, self.client = runner, client

    def __getattr__(self, name):
        member = getattr(self.client, "aclose" if name == "close" else name)
        if not callable(member):
            return member

        def call(*arguments, **options):
            result = member(*arguments, **options)
            return self.iterate(result) if inspect.isasyncgen(result) else self.runner.run(result)

        return call

    def iterate(self, stream):
        run = self.runner.get_loop().run_until_complete
        try:
            while part := run(anext(stream, None)):
                yield part
        finally:
            run(stream.aclose())


@pytest.fixture(params=["sync", "async"])
def connect(request):
    with asyncio.Runner() as runner, ExitStack() as clients:

        def connect(*arguments, **options):
            is_sync = request.param == "sync"
            client = Client(*arguments, **options) if is_sync else Blocking(runner, AsyncClient(*arguments, **options))
            clients.callback(client.close)
            return client

        yield connect


@pytest.fixture
def client(connect, press):
    return connect(f"http://{press.http}")


@pytest.fixture
def fake():
    with ExitStack() as servers:
        yield lambda *script: servers.enter_context(FakeGateway(script))
