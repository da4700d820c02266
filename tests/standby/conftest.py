import contextlib

import pytest
from pair import Pair


@pytest.fixture
def pair(tmp_path):
    with contextlib.ExitStack() as cleanup:
        yield Pair(tmp_path, cleanup)
