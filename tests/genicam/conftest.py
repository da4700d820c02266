import os
from pathlib import Path

import pytest
from parts import write_model


@pytest.fixture(scope="session", autouse=True)
def isolated():
    assert os.environ.get("LINESIDE_ISOLATED"), "run tests/genicam/run"
    assert os.getuid() != 0 and "CapEff:\t0000000000000000" in Path("/proc/self/status").read_text()


@pytest.fixture(scope="session")
def models(tmp_path_factory):
    return write_model(tmp_path_factory.mktemp("models"))
