"""curl, tritonclient and OpenAI's client, which know one HTTPS URL and one API key."""

import sys
from pathlib import Path

from harness import TIMEOUT_S, Process
from harness.lan import VIRTUAL_NAME
from harness.virtual_ip import CLIENT

ADDRESS = f"{VIRTUAL_NAME}:8080"


class Client(Process):
    def __init__(self, site, kind):
        super().__init__(site.home / f"{kind}.log")
        self.site, self.kind = site, kind

    def command_line(self):
        # The machine's mounts have the host name.
        enter = [*self.site.enter[CLIENT][:2], "--net", "--mount"]
        files = [self.site.home / "ca.pem", self.site.home / "clients.key"]
        return [*enter, sys.executable, "-B", Path(__file__).with_name("client.py"), self.kind, ADDRESS, *files]

    def environment(self):
        return {"PATH": "/usr/bin:/bin"}

    def lines(self, outcome):
        return [line for line in self.log_file.read_text().splitlines() if line.startswith(outcome)]

    def is_ready(self):
        return self.lines("ok")


class Load:
    def __init__(self, site):
        self.site, self.clients = site, [Client(site, kind) for kind in ["curl", "triton", "openai"]]
        for client in self.clients:
            site.processes[client.kind] = client.start()

    def goes_on(self):
        """Waits for ten more right responses to each client."""
        wanted = {client: len(client.lines("ok")) + 10 for client in self.clients}
        self.site.wait_until(lambda: all(len(client.lines("ok")) >= count for client, count in wanted.items()), 3 * TIMEOUT_S)
        assert self.lines("wrong") == []

    def lines(self, outcome):
        return [f"{client.kind}: {line}" for client in self.clients for line in client.lines(outcome)]
