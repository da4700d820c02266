"""No route or method gives a client's data to anyone else, or lets them change it."""

import re
from dataclasses import dataclass

import pytest
from harness.lan import ADDRESSES
from machines import Site, running_site
from stored import Stored
from sweep import Sweep

PUBLIC = {
    "GET /", "GET /page/{file}", "GET /docs", "GET /openapi.json", "POST /v1/login", "GET /metrics", "GET /health", "GET /livez",
    "GET /readyz", "GET /v2/health/live", "GET /v2/health/ready", "gRPC ServerLive", "gRPC ServerReady", "gRPC Check",
}  # fmt: skip
# The machine, the headers, and the status of every call that is not public: with default settings, and with optional keys.
OTHERS = {
    "another machine": ("laptop", {}, 401, None),
    "a foreign host": ("press", {"Host": "rebound.example.com:8080"}, 403, 403),
    "a proxy on loopback": ("press", {"X-Forwarded-For": ADDRESSES["weld"]}, 401, None),
    "a placeholder on loopback": ("press", {"Authorization": "Bearer unused"}, None, None),
    "a second key": ("weld", None, None, None),
}
READER = ["infer", "models.list", "models.get", "models.statistics", "cluster.*"]


@dataclass
class Line:
    site: Site
    has_optional_keys: bool
    owners: dict[str, Stored]
    second_key: dict
    documents: tuple

    def sweep(self, client, ids):
        """Returns the client's exchanges, and the ids of the jobs that the owners ran while its streams were open."""
        sweep = Sweep(client, *self.documents)
        sweep.run(ids)
        jobs = {name: stored.run_job() for name, stored in self.owners.items()}
        exchanges = sweep.finish()
        assert not [each for each in exchanges if each.status == 429], "a limit has kept calls from their handlers"
        return exchanges, jobs


def methods(names):
    return [flag for name in names for flag in ["--method", name]]


@pytest.fixture(scope="module", params=["default", "optional"])
def line(request, tmp_path_factory):
    has_optional_keys = request.param == "optional"
    settings = {"LINESIDE__GATEWAY__KEYS": "optional"} if has_optional_keys else {}
    with running_site(tmp_path_factory.mktemp(request.param), settings) as site:
        local, first = site.client("press"), site.client("weld", site.key("first", *methods([*READER, "records"])))
        clients = {"key": first, "loopback": local} | ({"keyless": site.client("weld")} if has_optional_keys else {})
        owners = {name: Stored(client, first) for name, client in clients.items()}
        site.press.wait_until(lambda: "given up" in site.press.run("status").stdout)
        documents = local.call("/openapi.json"), local.rpc("rpc.discover")
        yield Line(site, has_optional_keys, owners, site.key("second", *methods(READER)), documents)


def found(exchanges, stored, **further):
    """Returns the calls that show something of `stored`, by what they show."""
    # What counts of an id is its number, without the member's id. The jobs of a batch differ from it in the last digit.
    member = stored.ids["finished job"].split("-")[0]
    numbers = {name: max(re.split("[-_]", id.replace(member, "")), key=len)[:-2] for name, id in (stored.ids | further).items()}
    secrets = stored.markers | numbers
    calls = {name: sorted({each.call for each in exchanges if each.shows(secret)}) for name, secret in secrets.items()}
    return {name: shown for name, shown in calls.items() if shown}


@pytest.mark.parametrize("other", OTHERS)
def test_others_neither_get_nor_change_a_clients_data(line, other):
    machine, headers, *statuses = OTHERS[other]
    rejection = statuses[line.has_optional_keys]
    # The id of a keyless client's job, file or batch is its proof, for any client that is admitted.
    ids = [
        id
        for owner, stored in line.owners.items()
        for kind, id in stored.ids.items()
        if rejection or owner == "key" or kind in ["response", "record"]
    ]
    before = {name: stored.state() for name, stored in line.owners.items()}

    exchanges, jobs = line.sweep(line.site.client(machine, line.second_key if headers is None else headers), ids)

    leaks = {name: found(exchanges, stored, job=jobs[name]) for name, stored in line.owners.items()}
    assert not any(leaks.values()), "\n".join(f"{name}: {leak}" for name, leak in leaks.items())
    assert {name: stored.state() for name, stored in line.owners.items()} == before
    if rejection:
        admitted = {each.call for each in exchanges if each.status != rejection or "keys create" not in each.text}
        assert admitted == PUBLIC


def test_a_client_finds_its_own_data_by_the_same_calls(line):
    """The control. It comes last, since it deletes what it finds."""
    for name, stored in line.owners.items():
        exchanges, _ = line.sweep(stored.client, [stored.ids["response"]])
        # No response has a webhook's URL, and records need a permission.
        expected = {*stored.markers, *stored.ids} - {"webhook URL"} - (set() if name == "key" else {"record"})
        # The part is also a request's id, which the sweeps may have pushed out of the recent requests.
        assert set(found(exchanges, stored)) | (set() if name == "key" else {"part"}) == expected, name
        for call in ["POST /v2/models/{model}/infer", "JSON-RPC jobs.get", "WebSocket jobs.cancel", "gRPC ModelInfer"]:
            assert any(each.call == call and each.status == 200 for each in exchanges), (name, call)
