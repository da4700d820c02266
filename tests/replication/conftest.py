"""Three servers for all tests, with all their data."""

import pytest
from cluster import JobCluster
from servers import NatsCluster


@pytest.fixture(scope="session")
def servers(tmp_path_factory):
    with NatsCluster(tmp_path_factory.mktemp("nats")) as servers:
        yield servers


@pytest.fixture
def cluster(tmp_path, servers):
    # Also those that an earlier test killed, so that its failure stays its own.
    servers.start()
    with JobCluster(tmp_path, servers.urls) as cluster:
        cluster.start()
        yield cluster
