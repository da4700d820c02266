"""Two clusters for all tests: `edge`, whose routes each test sets by a reload, and `hq`, which requires HTTPS and keys."""

import ssl

import pytest
from harness import fetch, request
from sites import Site

EDGE = ["add", "add-fails", "slow-add", "accumulate", "color", "color-large", "talk-short"]
HQ = ["add", "slow-add", "accumulate", "embed", "talk", "text-labels", "color", "color-large", "color-lenient",
      "color-renamed", "talk-tools", "reranker"]  # fmt: skip


class Headquarters(Site):
    """Plain HTTP stays open beside HTTPS, for metrics and the mock."""

    def __init__(self, home):
        super().__init__(home, "hq", HQ, keys="required", tls="cluster")

    def start(self):
        super().start()
        self.api_key, self.authority = self.key("edge"), self.run("certs", "ca").stdout
        self.tls = ssl.create_default_context(cadata=self.authority)
        self.wait_until(lambda: fetch(self.http, "/livez", tls=self.tls))
        return self

    def post(self, path, body, headers=None):
        return request(self.http, "POST", path, body, {"X-Api-Key": self.api_key, **(headers or {})}, self.tls)

    def upstream_of(self, site, **settings):
        """Gives a site the key and the CA, and returns the settings of its upstream."""
        files = {"key_file": site.secret("hq.key", self.api_key + "\n"), "ca_file": site.secret("hq-ca.pem", self.authority)}
        return {"name": "hq", "urls": [f"https://{self.http}"], "protocol": "lineside", **files, **settings}


def pytest_configure(config):
    config.addinivalue_line("markers", "heavy: needs a large download; `tests/upstreams/run --all` selects it")


@pytest.fixture(scope="session")
def hq(tmp_path_factory):
    with Headquarters(tmp_path_factory.mktemp("hq")) as site:
        yield site


@pytest.fixture(scope="session")
def shared_edge(tmp_path_factory):
    with Site(tmp_path_factory.mktemp("edge"), "edge", EDGE) as site:
        yield site


@pytest.fixture
def edge(shared_edge):
    yield shared_edge
    # No circuit breaker and no description outlives its test.
    shared_edge.configure()


@pytest.fixture
def to_hq(edge, hq):
    """Sets the edge's routes, with `hq` as the only upstream."""
    return lambda *routes, **settings: edge.configure([hq.upstream_of(edge, **settings)], routes)
