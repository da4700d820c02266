"""One cluster for the suite, which starts without models: `press` is the CA host, `gate` a gateway that requires keys."""

import pytest
from harness import Cluster
from users import User, add_member


@pytest.fixture(scope="session")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("access"), []) as cluster:
        cluster.models.mkdir()
        add_member(cluster, "press", "up")
        add_member(cluster, "gate", "gateway", LINESIDE__GATEWAY__KEYS="required")
        cluster.wait_until(lambda: len(User(cluster["press"]).call("gateways.list")["gateways"]) == 2)
        yield cluster


@pytest.fixture(scope="session")
def press(cluster):
    return cluster["press"]


@pytest.fixture(scope="session")
def gate(cluster):
    return cluster["gate"]


@pytest.fixture(scope="session")
def with_key(cluster, press):
    """Creates a key on the command line, and waits until every gateway knows it."""

    def create(name, *flags):
        user = User(press, press.command("keys", "create", "--name", name, *flags)["key"])
        cluster.wait_until(lambda: all(user.at(member).is_known() for member in cluster.running()))
        return user

    return create


@pytest.fixture(scope="session")
def operator(with_key):
    return with_key("anna", "--role", "operator")


@pytest.fixture(scope="session")
def samples(operator, gate):
    """The sample models, installed through a gateway that runs none."""
    return operator.at(gate).call("samples.install")["models"]
