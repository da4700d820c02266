"""As much of a container engine as the tests need: runc, a volume, and an address on a bridge."""

import copy
import ipaddress
import json
import os
import pathlib
import subprocess
from collections.abc import Mapping, Sequence
from typing import Any

from harness import TIMEOUT_S, Process

DATA = "/var/lib/lineside"


def output(*command: object, env: Mapping[str, str] | None = None) -> str:
    """What a command prints that has to succeed."""
    done = subprocess.run([str(word) for word in command], env=env, capture_output=True, text=True, timeout=300)
    assert done.returncode == 0, done
    return done.stdout


class Engine:
    """The image, unpacked by umoci, and a bridge on which this process has the subnet's first address."""

    def __init__(self, image: pathlib.Path, home: pathlib.Path, subnet: str) -> None:
        self.home, self.subnet = home, ipaddress.ip_network(subnet)
        output("skopeo", "--insecure-policy", "copy", f"oci-archive:{image}", f"oci:{home}/layout:image")
        output("umoci", "unpack", "--image", f"{home}/layout:image", home / "bundle")
        self.root = home / "bundle/rootfs"
        self.spec = json.loads(home.joinpath("bundle/config.json").read_text())
        # From the other format in the same file: the OCI's has no field for a health check.
        self.config = json.loads(output("skopeo", "inspect", "--config", "--raw", f"docker-archive:{image}"))["config"]
        # For `ip netns`, in this mount namespace alone.
        output("mount", "-t", "tmpfs", "none", "/run")
        output("ip", "link", "add", "line", "type", "bridge")
        output("ip", "address", "add", f"{self.subnet[1]}/{self.subnet.prefixlen}", "dev", "line")
        output("ip", "link", "set", "line", "up")

    def connect(self, name: str, address: str) -> None:
        """Makes the network namespace `name`."""
        output("ip", "netns", "add", name)
        output("ip", "link", "add", f"to-{name}", "type", "veth", "peer", "name", "eth0", "netns", name)
        output("ip", "link", "set", f"to-{name}", "master", "line", "up")
        output("ip", "-n", name, "address", "add", f"{address}/{self.subnet.prefixlen}", "dev", "eth0")
        for device in ["lo", "eth0"]:
            output("ip", "-n", name, "link", "set", device, "up")


class Container(Process):
    """Has a read-only root and no capabilities, and keeps its volume when it restarts. Ready is healthy."""

    def __init__(self, engine: Engine, name: str, address: str, arguments: Sequence[str]) -> None:
        self.engine, self.name, self.arguments = engine, name, list(arguments)
        self.bundle, self.http = engine.home / name, f"{address}:8080"
        super().__init__(self.bundle / "log")
        self.variables: list[str] = []
        # Directories of this machine, by their paths inside.
        self.mounts = {DATA: self.bundle / "volume"}
        # As engines make a new volume: with the owner and the mode of the image's directory.
        output("cp", "--archive", f"{engine.root}{DATA}", self.mounts[DATA])
        engine.connect(name, address)
        self.id = f"lineside-{name}-{os.urandom(4).hex()}"

    def spec(self) -> dict[str, Any]:
        spec: dict[str, Any] = copy.deepcopy(self.engine.spec)
        spec |= {"hostname": self.name, "root": {"path": str(self.engine.root), "readonly": True}}
        spec["process"] |= {"terminal": False, "capabilities": {}, "args": self.engine.config["Entrypoint"] + self.arguments}
        spec["process"]["env"] += self.variables
        spec["mounts"] = [mount for mount in spec["mounts"] if mount["destination"] != DATA]
        spec["mounts"].append({"destination": "/tmp", "type": "tmpfs", "source": "tmpfs", "options": ["mode=1777", "noexec"]})
        spec["mounts"] += [{"destination": to, "source": str(at), "options": ["bind"]} for to, at in self.mounts.items()]
        network = next(space for space in spec["linux"]["namespaces"] if space["type"] == "network")
        network["path"] = f"/run/netns/{self.name}"
        return spec

    def command_line(self) -> list[str | pathlib.Path]:
        self.bundle.joinpath("config.json").write_text(json.dumps(self.spec()))
        return ["runc", "run", "--bundle", self.bundle, self.id]

    def execute(self, *command: str) -> subprocess.CompletedProcess[str]:
        """As `docker exec`."""
        return subprocess.run(["runc", "exec", self.id, *command], capture_output=True, text=True, timeout=3 * TIMEOUT_S)

    def lineside(self, *arguments: str) -> str:
        """What a command prints there that has to succeed."""
        done = self.execute("lineside", *arguments)
        assert done.returncode == 0, f"{done}\n{self.logs()}"
        return done.stdout

    def is_ready(self) -> bool:
        kind, *command = self.engine.config["Healthcheck"]["Test"]
        assert kind == "CMD", "the image has no shell"
        return self.execute(*command).returncode == 0

    def alive(self) -> set[str]:
        """The names of the members that it knows to be alive."""
        members = json.loads(self.lineside("members", "-o", "json"))["members"]
        return {member["name"] for member in members if member["state"] == "alive"}

    def signal(self, name: str) -> None:
        output("runc", "kill", self.id, name)

    def close(self) -> None:
        super().close()
        # The container would outlive a runc that had to be killed.
        subprocess.run(["runc", "delete", "--force", self.id], capture_output=True)
