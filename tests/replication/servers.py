"""NATS servers on loopback, which can be killed and started again with what is on their disks."""

import pathlib
import sys

from harness import Process, ProcessGroup, fetch, free_port

NATS = pathlib.Path(sys.prefix) / "bin/nats-server"
OLD_NATS = pathlib.Path(sys.prefix) / "old/bin/nats-server"


class NatsServer(Process):
    """A server that flushes every write. `routes` has the cluster address of each server, by name."""

    def __init__(self, home, name, routes, binary, settings):
        super().__init__(home / f"{name}.log")
        self.client, self.monitor = f"127.0.0.1:{free_port()}", f"127.0.0.1:{free_port()}"
        self.binary, self.config = binary, home / f"{name}.conf"
        lines = [
            f"server_name: {name}", f"listen: {self.client}", f"http: {self.monitor}",
            f'jetstream {{ store_dir: "{home}/{name}", sync_interval: always }}', *settings,
        ]  # fmt: skip
        if len(routes) > 1:
            urls = ", ".join(f"nats://{route}" for route in routes.values())
            lines.append(f"cluster {{ name: plant, listen: {routes[name]}, routes: [{urls}] }}")
        self.config.write_text("\n".join(lines) + "\n")

    def command_line(self):
        return [self.binary, "-c", self.config]

    def is_ready(self):
        return fetch(self.monitor, "/healthz")


class NatsCluster(ProcessGroup[NatsServer]):
    """Servers that replicate to each other."""

    def __init__(self, home, names="abc", binary=NATS, settings=()):
        routes = {name: f"127.0.0.1:{free_port()}" for name in names}
        super().__init__({name: NatsServer(home, name, routes, binary, settings) for name in names})
        self.urls = [f"nats://{server.client}" for server in self.processes.values()]

    def start(self):
        """Starts the servers that do not run, and waits for all: none is ready without a majority."""
        for server in [server if server.popen else server.spawn() for server in self.processes.values()]:
            server.start()

    def leader(self):
        """The name of the server that leads the stream with the jobs."""
        for server in self.running():
            response = fetch(server.monitor, "/jsz?streams=true&accounts=true")
            for account in (response and response.json().get("account_details")) or []:
                for stream in account.get("stream_detail") or []:
                    if stream["name"].startswith("lineside-jobs-") and stream.get("cluster", {}).get("leader"):
                        return stream["cluster"]["leader"]
        return None
