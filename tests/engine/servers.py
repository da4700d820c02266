"""NATS servers on loopback, which can be killed and started again with what is on their disks."""

import pathlib
import signal
import subprocess
import sys

from line import PATIENCE_S, free_port, get, until

BIN = pathlib.Path(sys.prefix)
# Another port each: the client's, that for the other servers, that for whoever asks how it is.
PORTS = ["client", "cluster", "monitor"]


class Servers:
    """Some that keep copies for each other, and flush every write."""

    def __init__(self, home, names="abc", binary=BIN / "bin/nats-server", settings=()):
        self.home = pathlib.Path(home)
        self.settings = settings
        self.binary = binary
        self.ports = {name: {port: free_port() for port in PORTS} for name in names}
        self.processes = {}
        for name in names:
            self.start(name)
        until(lambda: all(self.works(name) for name in names), self.logs)

    @property
    def urls(self):
        return [f"nats://127.0.0.1:{ports['client']}" for ports in self.ports.values()]

    def start(self, name):
        ports = self.ports[name]
        lines = [
            f"server_name: {name}", f"listen: 127.0.0.1:{ports['client']}", f"http: 127.0.0.1:{ports['monitor']}",
            f'jetstream {{ store_dir: "{self.home}/{name}", sync_interval: always }}', *self.settings,
        ]  # fmt: skip
        if len(self.ports) > 1:
            routes = ", ".join(f"nats://127.0.0.1:{other['cluster']}" for other in self.ports.values())
            lines.append(f"cluster {{ name: plant, listen: 127.0.0.1:{ports['cluster']}, routes: [{routes}] }}")
        settings = self.home / f"{name}.conf"
        settings.write_text("\n".join(lines) + "\n")
        with open(self.home / f"{name}.log", "a") as log:
            command = [self.binary, "-c", settings]
            self.processes[name] = subprocess.Popen(command, stdout=log, stderr=log, start_new_session=True)

    def works(self, name):
        return get(self.ports[name]["monitor"], "/healthz") is not None

    def leader(self):
        """Who leads the stream with the jobs."""
        for ports in self.ports.values():
            text = get(ports["monitor"], "/jsz?streams=true&accounts=true") or b""
            if b'"leader":' in text.replace(b" ", b""):
                found = [stream for stream in streams(text) if stream["name"].startswith("lineside-jobs-")]
                if found and found[0].get("cluster", {}).get("leader"):
                    return found[0]["cluster"]["leader"]
        return None

    def kill(self, name):
        process = self.processes.pop(name)
        process.send_signal(signal.SIGKILL)
        process.wait()

    def close(self):
        for process in self.processes.values():
            process.send_signal(signal.SIGTERM)
        for process in self.processes.values():
            try:
                process.wait(timeout=PATIENCE_S)
            except subprocess.TimeoutExpired:
                process.kill()

    def logs(self):
        return "\n".join(path.read_text()[-2000:] for path in sorted(self.home.glob("*.log")))


def certificate(home):
    """A certificate for this machine that vouches for itself, and its key."""
    command = [
        "openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-days", "30",
        "-subj", "/CN=nats", "-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=critical,CA:FALSE",
        "-out", home / "nats.pem", "-keyout", home / "nats.key",
    ]  # fmt: skip
    subprocess.run(command, check=True, capture_output=True)
    return home / "nats.pem", home / "nats.key"


def streams(text):
    import json

    accounts = json.loads(text).get("account_details") or []
    return [stream for account in accounts for stream in account.get("stream_detail") or []]
