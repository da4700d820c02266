import contextlib
import itertools

import pytest
from machine import Network, ip

SWITCHES = (f"lan{number}" for number in itertools.count())


@pytest.fixture
def network(tmp_path):
    """The subnet of the manual's examples."""
    with contextlib.closing(Network(tmp_path, next(SWITCHES), "10.0.0")) as network:
        yield network
    ip("link", "delete", network.switch)
