import pytest
from cells import plant_with_cells


@pytest.fixture
def plant(tmp_path, request):
    """The long tests have the machine alone, and their members the product's timeouts."""
    with plant_with_cells(tmp_path, detecting=bool(request.node.get_closest_marker("full"))) as plant:
        yield plant
