"""The Rust tests of the client, and of what differs on Windows beneath it."""

import re

import pytest
from wine import built


@pytest.mark.parametrize(
    ("package", "kind", "name", "filters"),
    [
        ("client", "lib", "lineside_client", []),
        ("client", "test", "integration", []),
        ("common/disk", "lib", "lineside_disk", ["system::"]),
        ("mesh", "lib", "lineside_mesh", ["system::", "port_probe::"]),
    ],
)
def test_rust_tests_pass(wine, package, kind, name, filters):
    output = wine.output(built(package, kind, name), "--test-threads=4", *filters, timeout=600)
    assert re.search(r"test result: ok\. [1-9]\d* passed; 0 failed", output), output
