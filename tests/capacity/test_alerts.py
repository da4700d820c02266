"""Keys and certificates that expire, a job store that fills, and a planned drain."""

import subprocess

from harness import Cluster, Member, certificate, copy_models
from harness.prometheus import Prometheus
from monitoring import diagnostics, wait_for


def test_a_key_shows_until_it_is_revoked_and_a_drain_is_not_critical(tmp_path):
    with Cluster(tmp_path, ["add"]) as cluster:
        press, weld = cluster.add("press"), cluster.add("weld")
        cluster.wait_until(lambda: cluster.serving("add") == {"press", "weld"})
        with Prometheus(tmp_path, [press, weld]) as prometheus:
            press.command("keys", "create", "--name", "lasting")
            press.command("keys", "create", "--name", "mes", "--expires", "3d")
            for member in press, weld:
                wait_for(member, "api_keys", "warning", "expires in 2d")
            prometheus.wait_until(lambda: "LinesideCredentialExpires" in prometheus.alerts("warning"))
            press.command("keys", "revoke", "mes")
            press.command("keys", "create", "--name", "erp", "--expires", "1s")
            wait_for(weld, "api_keys", "warning", "expired less than 2m ago")
            press.command("keys", "revoke", "erp")
            weld.wait_until(lambda: not diagnostics(weld, "api_keys"))

            # The only CA host, whose gateway is scraped.
            prometheus.wait_until(lambda: len(prometheus.query("lineside_member_self")) == 2)
            assert press.stop() == 0
            prometheus.wait_until(lambda: prometheus.query("up==0") and "LinesideMembersLeft" in prometheus.alerts("warning"))
            prometheus.wait_until(lambda: not prometheus.alerts("critical"))

            press.start()
            prometheus.wait_until(lambda: not prometheus.query("up==0") and not prometheus.query("lineside_member_left==1"))
            press.kill()
            prometheus.wait_until(lambda: "LinesideGatewayDown" in prometheus.alerts("critical"))


def test_an_expired_https_certificate_is_a_problem_until_it_is_replaced(tmp_path):
    valid, key = certificate(tmp_path)
    served = tmp_path / "served.pem"
    subprocess.run(["openssl", "x509", "-in", valid, "-key", key, "-days", "0", "-out", served], check=True)
    files = {"TLS": "files", "TLS_CERTIFICATE": str(served), "TLS_KEY": str(key)}
    settings = {f"LINESIDE__GATEWAY__{name}": value for name, value in files.items()}
    with Member(tmp_path, role="gateway", settings=settings) as press:
        wait_for(press, "https_certificate", "problem", "its HTTPS certificate expired")
        served.write_bytes(valid.read_bytes())
        press.wait_until(lambda: not diagnostics(press, "https_certificate"))


def test_a_job_store_warns_before_it_rejects(tmp_path):
    models = copy_models(tmp_path / "models", ["add"])
    with Member(tmp_path, models=models, settings={"LINESIDE__JOBS__COUNT_MAX": "5"}) as press:
        press.wait_for_models(["add"])

        def submit():
            return press.post("/v2/models/add/generate", {"a": [1], "b": [2]}, {"Prefer": "respond-async"}).status

        assert [submit() for _ in range(4)] == [202] * 4
        wait_for(press, "job_store", "warning", "over 80 % full")
        assert [submit(), submit()] == [202, 503]
        wait_for(press, "job_store", "problem", "rejects new jobs")
