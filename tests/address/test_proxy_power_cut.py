"""The shipped configurations of nginx and HAProxy, when the first gateway goes silent without closing a connection."""

import contextlib
import http.client
import ssl
import subprocess

import pytest
from harness import TIMEOUT_S, Cluster
from harness.lan import Namespaces
from harness.plant import Proxy


@pytest.mark.parametrize("kind", ["nginx", "haproxy"])
def test_no_request_waits_for_a_gateway_without_power(tmp_path, monkeypatch, kind):
    pem = tmp_path / "lineside.pem"
    subprocess.run(["openssl", "req", "-x509", "-nodes", "-subj", "/CN=proxy", "-keyout", pem, "-out", pem], check=True)
    monkeypatch.setenv("PLANT", str(tmp_path))
    tls = ssl.create_default_context(cafile=pem)
    tls.check_hostname = False
    with contextlib.closing(Namespaces(setup="ip link set lo up")) as own, own.network(), Cluster(tmp_path, ["add"]) as cluster:
        first, second = cluster.add("press"), cluster.add("weld")
        cluster.wait_until(lambda: first.fetch("/readyz") and second.fetch("/readyz"))
        with Proxy(tmp_path, kind, first.http, second.http) as proxy:
            client = http.client.HTTPSConnection("127.0.0.1", proxy.port, timeout=TIMEOUT_S, context=tls)

            def status():
                client.request("POST", "/v2/models/add/generate", '{"a": [1], "b": [2]}')
                response = client.getresponse()
                response.read()
                return response.status

            assert status() == 200
            own.run("nft add table inet cut")
            own.run("nft add chain inet cut input { type filter hook input priority 0 ; }")
            for end in ("sport", "dport"):
                own.run(f"nft add rule inet cut input tcp {end} {first.http.split(':')[1]} drop")
            # The first one may be on a pooled connection, which then ends. A timeout fails the test.
            try:
                status()
            except ConnectionError:
                client.close()
            assert status() == 200
            client.close()
