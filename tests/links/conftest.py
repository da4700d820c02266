import pytest
from cables import cabled_site


@pytest.fixture
def site(tmp_path):
    with cabled_site(tmp_path) as site:
        yield site


@pytest.fixture
def detecting_site(tmp_path):
    """Its members have the product's timeouts."""
    with cabled_site(tmp_path, detecting=True) as site:
        yield site
