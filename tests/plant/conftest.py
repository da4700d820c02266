"""Two gateways with deploy/config/proxied.toml, behind both proxies. tests/plant/run starts these tests."""

import os

import pytest
from harness import Cluster
from harness.plant import PLANT_SETTINGS, Proxy, client_key
from harness.scripted import scripted_gguf

os.environ["LANGSMITH_TRACING"] = "false"


@pytest.fixture(scope="session")
def cluster(tmp_path_factory):
    settings = PLANT_SETTINGS | {"LINESIDE__NODE__SESSIONS": "1", "LINESIDE__NODE__TRIAL": "false"}
    with Cluster(tmp_path_factory.mktemp("cluster"), ["add", "color", "embed"], settings) as cluster:
        scripted_gguf(cluster.models / "talk.gguf", says=("Bearings", " wear", "."))
        press, weld = cluster.add("press"), cluster.add("weld")
        press.api_key = weld.api_key = client_key(press)
        for member in (press, weld):
            member.wait_for_models(["add", "color", "embed", "talk"])
        yield cluster


@pytest.fixture(scope="session", params=["nginx", "haproxy"])
def proxy(request, cluster):
    with Proxy(cluster.home, request.param, cluster["press"].http, cluster["weld"].http) as proxy:
        yield proxy


@pytest.fixture
def gateway(cluster, proxy):
    """The proxy's endpoint under the path prefix. All tests together stay within this key's burst."""
    return proxy.endpoint(cluster.founder.api_key)
