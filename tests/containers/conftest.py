import os

import pytest
from podman import Shell, output


@pytest.fixture
def shell(tmp_path):
    """Each test begins without images, containers and volumes."""
    assert "PODMAN_HOME" in os.environ, "these tests delete all containers: start them with tests/containers/run"
    yield Shell(tmp_path)
    output("podman", "pod", "rm", "--all", "--force", "--time=0")
    output("podman", "rm", "--all", "--force", "--time=0")
    output("podman", "system", "prune", "--all", "--volumes", "--force")
