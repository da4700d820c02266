"""Two servers take as long to start as the other tests run: they start while those do."""

import contextlib

import pytest
from servers import Kafka, RabbitMQ

SLOW = {"rabbitmq": RabbitMQ, "kafka": Kafka}


def pytest_collection_modifyitems(items):
    items.sort(key=lambda item: bool(SLOW.keys() & set(item.fixturenames)))


@pytest.fixture(scope="session", autouse=True)
def starting(request, tmp_path_factory):
    wanted = {name for item in request.session.items for name in SLOW if name in item.fixturenames}
    servers = {name: SLOW[name](tmp_path_factory.mktemp(name)) for name in wanted}
    with contextlib.ExitStack() as stack:
        for server in servers.values():
            stack.callback(server.close)
            # Of Kafka, the object store is the slow part.
            (server.store if isinstance(server, Kafka) else server).spawn()
        yield servers


@pytest.fixture(scope="session")
def rabbitmq(starting):
    return starting["rabbitmq"].start()


@pytest.fixture(scope="session")
def kafka(starting):
    return starting["kafka"].start()
