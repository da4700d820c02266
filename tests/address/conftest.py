import pytest
from harness.lan import VIRTUAL_NAME
from harness.virtual_ip import cluster_site

SETTINGS = f"""
gateway.tls = "cluster"
gateway.virtual_ip_name = "{VIRTUAL_NAME}"
gateway.keys = "required"
records.models = ["surface-defects"]
records.ok_image_share = 1.0
"""


@pytest.fixture
def site(tmp_path):
    """The clients' CA certificate and API key are in its home."""
    with cluster_site(tmp_path, ["add", "embed", "surface-defects"], SETTINGS) as site:
        press = site.members["press"]
        (tmp_path / "ca.pem").write_text(press.command("certs", "ca")["pem"])
        (tmp_path / "clients.key").write_text(press.command("keys", "create", "--name", "clients")["key"])
        operator = press.command("keys", "create", "--name", "operator", "--role", "operator")["key"]
        for member in site.members.values():
            member.api_key = operator
        site.wait_until(lambda: all(member.fetch("/v2/models") for member in site.members.values()))
        yield site
