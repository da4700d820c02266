import subprocess
from pathlib import Path

import pytest
from cables import cabled_site
from harness import ROOT


@pytest.fixture
def site(tmp_path):
    with cabled_site(tmp_path) as site:
        yield site


@pytest.fixture
def detecting_site(tmp_path):
    """Its members have the product's timeouts."""
    with cabled_site(tmp_path, detecting=True) as site:
        yield site


@pytest.fixture(scope="session")
def released():
    return Path(subprocess.check_output([ROOT / "tests/released/binary", "2bf49e9"], text=True).strip())
