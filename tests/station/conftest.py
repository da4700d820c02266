import pytest
from cameras import WebCamera
from parts import write_model


@pytest.fixture(scope="session")
def models(tmp_path_factory):
    return write_model(tmp_path_factory.mktemp("models"))


@pytest.fixture(scope="session")
def web():
    with WebCamera() as camera:
        yield camera
