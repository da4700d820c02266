"""One cluster for all tests. Half way through them a node is killed, under load, and nobody may notice.

Under tests/plant/enter, the same clients come with keys and HTTPS, through nginx and under a path prefix.
"""

import os
from dataclasses import replace

import pytest
from cluster import CompatCluster, ScriptedMember
from harness.plant import IS_PLANT, PLANT_SETTINGS, client_key, endpoint_of
from harness.scripted import scripted_gguf

# The clients neither download anything nor report to anyone. They read these when they are imported.
os.environ |= {"LITELLM_LOCAL_MODEL_COST_MAP": "True", "LANGSMITH_TRACING": "false", "HF_HUB_OFFLINE": "1"}

# Tests with these fixtures need a direct connection, or none with a key.
DIRECT = {"http", "grpc", "authority", "member", "teams"}


@pytest.fixture(scope="session")
def cluster(tmp_path_factory):
    with CompatCluster(tmp_path_factory.mktemp("cluster")) as cluster:
        cluster.start()
        with endpoint_of(cluster.founder) as cluster.endpoint:
            cluster.wait_for_models()
            yield cluster


@pytest.fixture(scope="module")
def scripted(request, tmp_path_factory):
    """A member, at `scripted.endpoint`, that serves the test file's `SCRIPTED`: the arguments of `scripted_gguf` by model name.

    The file's `SETTINGS`, if it has any, are further environment variables.
    """
    home, models = tmp_path_factory.mktemp("scripted"), tmp_path_factory.mktemp("models")
    for name, arguments in request.module.SCRIPTED.items():
        scripted_gguf(models / f"{name}.gguf", **arguments)
    settings = {"LINESIDE__NODE__TRIAL": "false"} | PLANT_SETTINGS | getattr(request.module, "SETTINGS", {})
    with ScriptedMember(home, models=models, settings=settings) as member, endpoint_of(member) as member.endpoint:
        member.wait_for_models(request.module.SCRIPTED)
        yield member


def pytest_collection_modifyitems(items):
    """Every test runs with three members, and in a full run again after the test that kills one of them."""
    if IS_PLANT:
        items[:] = [item for item in items if DIRECT.isdisjoint(item.fixturenames)]
    items.sort(key=lambda item: 1 if "killed" in item.name else 0 if members_of(item) == 3 else 2)


def members_of(item):
    """How many members are alive when a test runs. What asks no member is of the first round."""
    return item.callspec.params.get("nodes", 3) if hasattr(item, "callspec") else 3


def pytest_generate_tests(metafunc):
    if "nodes" in metafunc.fixturenames:
        metafunc.parametrize("nodes", [3, pytest.param(2, marks=pytest.mark.full)], scope="session")


@pytest.fixture
def nodes():
    """How many members are alive: given by the two rounds."""


@pytest.fixture(autouse=True)
def round_of_members(request):
    """The rounds are what they say: no test of the second one runs while all members are alive, nor the other way."""
    if "nodes" in request.fixturenames:
        cluster, nodes = request.getfixturevalue("cluster"), request.getfixturevalue("nodes")
        if nodes == 2:
            # A selection such as `-m full` leaves out the test that kills it.
            cluster["weld"].kill()
        cluster.wait_until(lambda: cluster.alive() == nodes)


@pytest.fixture
def gateway(cluster, nodes):
    """The cluster's endpoint. In a plant each test has a key of its own, so that none uses up another's quota."""
    return replace(cluster.endpoint, key=client_key(cluster.founder)) if IS_PLANT else cluster.endpoint


@pytest.fixture
def http(cluster, nodes):
    return f"127.0.0.1:{cluster.http}"


@pytest.fixture
def grpc(cluster, nodes):
    return f"127.0.0.1:{cluster.grpc}"
