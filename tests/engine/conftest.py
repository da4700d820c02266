"""Three servers for all tests, with all their data; what a test kills, it starts again."""

import pytest
from line import Line
from servers import Servers


@pytest.fixture(scope="session")
def servers(tmp_path_factory):
    servers = Servers(tmp_path_factory.mktemp("nats"))
    yield servers
    servers.close()


@pytest.fixture
def line(tmp_path, servers):
    line = Line(tmp_path, servers.urls)
    yield line
    line.close()
