import pytest
from line import Line


@pytest.fixture(scope="session")
def line(tmp_path_factory):
    with Line(tmp_path_factory.mktemp("line")) as line:
        line.wait_for_models(line.recorded)
        yield line
