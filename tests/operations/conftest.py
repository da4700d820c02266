import pytest
from folders import Folder
from harness import Member


@pytest.fixture
def press(tmp_path):
    with Member(tmp_path) as press:
        yield press


@pytest.fixture
def folder(tmp_path, press):
    return Folder(tmp_path / "plant", press)
