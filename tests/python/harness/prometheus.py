"""A real Prometheus, with the shipped alerts."""

import json
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from .member import ROOT, Member
from .network import fetch, free_port, request
from .process import Process


class Prometheus(Process):
    def __init__(self, home: Path, gateways: Iterable[Member], scrape_interval: str = "3s") -> None:
        super().__init__(home / "prometheus.log")
        self.home, self.address = home, f"127.0.0.1:{free_port()}"
        job = {"job_name": "lineside", "static_configs": [{"targets": [gateway.http for gateway in gateways]}]}
        settings = {
            "global": {"scrape_interval": scrape_interval, "evaluation_interval": "500ms"},
            "rule_files": [str(ROOT / "deploy/config/alerts.yml")],
            "scrape_configs": [job],
        }
        (home / "prometheus.yml").write_text(json.dumps(settings))

    def command_line(self) -> list[str | Path]:
        files = [f"--config.file={self.home}/prometheus.yml", f"--storage.tsdb.path={self.home}/tsdb"]
        return ["prometheus", *files, f"--web.listen-address={self.address}"]

    def is_ready(self) -> object:
        return fetch(self.address, "/-/ready")

    def query(self, expression: str) -> Any:
        return request(self.address, "GET", f"/api/v1/query?query={expression}").json()["data"]["result"]

    def alerts(self, severity: str) -> set[str]:
        """The alerts that are pending or firing."""
        found = [alert["labels"] for alert in request(self.address, "GET", "/api/v1/alerts").json()["data"]["alerts"]]
        return {labels["alertname"] for labels in found if labels["severity"] == severity}
