"""What an operator sees: the diagnostics of `status` and of the metrics, and a Prometheus with the shipped alerts."""

import json
import re

from harness import ROOT, Process, fetch, free_port, request


def diagnostics(member, about):
    """The severity and message of each diagnostic about a subject in `lineside status`."""
    done = member.run("status", "-o", "json")
    found = json.loads(done.stdout)["diagnostics"] if done.returncode in (0, 3) else []
    return [(one["severity"], one["message"]) for one in found if one["about"] == about]


def metric(member, series):
    found = re.search(rf"^{re.escape(series)} (\S+)$", member.fetch("/metrics").body.decode(), re.MULTILINE)
    return found and float(found[1])


def wait_for(member, about, severity, text):
    """Waits until `status` has this one diagnostic about the subject, and the metrics count it."""
    member.wait_until(lambda: [(one, text in message) for one, message in diagnostics(member, about)] == [(severity, True)])
    member.wait_until(lambda: metric(member, f'lineside_diagnostics{{severity="{severity}",about="{about}",model=""}}') == 1)


class Prometheus(Process):
    def __init__(self, home, gateways):
        super().__init__(home / "prometheus.log")
        self.home, self.address = home, f"127.0.0.1:{free_port()}"
        job = {"job_name": "lineside", "static_configs": [{"targets": [gateway.http for gateway in gateways]}]}
        settings = {
            "global": {"scrape_interval": "3s", "evaluation_interval": "500ms"},
            "rule_files": [str(ROOT / "deploy/config/alerts.yml")],
            "scrape_configs": [job],
        }
        (home / "prometheus.yml").write_text(json.dumps(settings))

    def command_line(self):
        files = [f"--config.file={self.home}/prometheus.yml", f"--storage.tsdb.path={self.home}/tsdb"]
        return ["prometheus", *files, f"--web.listen-address={self.address}"]

    def is_ready(self):
        return fetch(self.address, "/-/ready")

    def query(self, expression):
        return request(self.address, "GET", f"/api/v1/query?query={expression}").json()["data"]["result"]

    def alerts(self, severity):
        """The alerts that are pending or firing."""
        found = [alert["labels"] for alert in request(self.address, "GET", "/api/v1/alerts").json()["data"]["alerts"]]
        return {labels["alertname"] for labels in found if labels["severity"] == severity}
