"""Machines on a network of their own, each with systemd and a copy of this machine's files: see `boot`."""

import filecmp
import functools
import json
import os
import pathlib
import shutil
import signal
import ssl
import subprocess
from typing import Any

from harness import fetch, wait_until

HERE = pathlib.Path(__file__).parent
PACKAGES = HERE.parents[1] / "target/package"
ARCHIVE = "lineside-{}-*.tar.xz"
DEBIAN = "lineside_{}_*.deb"
SAMPLES = HERE.parents[1] / "models/repository"
ADD = {
    "inputs": [
        {"name": "a", "datatype": "FP32", "shape": [2], "data": [1, 2]},
        {"name": "b", "datatype": "FP32", "shape": [2], "data": [3, 4]},
    ]
}
# What Debian's own tools leave behind, or remove, whenever a user, a package or a service comes and goes.
TRACES = ("/etc/.pwd.lock", "/var/cache/", "/var/lib/dpkg/", "/var/lib/systemd/", "/var/log/")
BACKUPS = [f"/etc/{name}-" for name in ["passwd", "group", "shadow", "gshadow", "subuid", "subgid"]]
WANTS = "/etc/systemd/system/multi-user.target.wants"


class Network:
    """A switch, on which this process has an address, too. Where `ssh` looks for machines are their process ids."""

    def __init__(self, directory: pathlib.Path, switch: str = "lan", subnet: str = "10.78.0") -> None:
        self.directory, self.switch, self.subnet = directory, switch, subnet
        self.machines: list[Machine] = []
        pathlib.Path(os.environ["GROUP"], switch).mkdir()
        ip("link", "add", switch, "type", "bridge", "mcast_snooping", "0")
        ip("address", "add", f"{subnet}.254/24", "dev", switch)
        ip("link", "set", switch, "up")

    def machine(self, name: str, host: int | None = None) -> "Machine":
        """One more, which has just started. `host` is the last byte of its address."""
        machine = Machine(name, f"{self.subnet}.{host or len(self.machines) + 1}", self.switch)
        self.machines.append(machine)
        self.directory.joinpath(name).write_text(str(machine.pid))
        return machine

    def close(self) -> None:
        """Cuts the power of all machines."""
        for machine in self.machines:
            os.kill(machine.pid, signal.SIGKILL)

    def rollout(self, *arguments: object) -> subprocess.CompletedProcess[str]:
        """The script with this network's machines behind `ssh`."""
        surroundings = os.environ | {"PATH": f"{HERE}:{os.environ['PATH']}", "MACHINES": str(self.directory)}
        return told([HERE.parents[1] / "deploy/package/rollout", *arguments], surroundings)


class Machine:
    """A machine that can be told commands, as root."""

    def __init__(self, name: str, address: str, switch: str) -> None:
        self.name, self.address, self.port = name, address, f"{switch}-{name}"
        booting = subprocess.Popen([HERE / "boot", pathlib.Path(os.environ["GROUP"], switch), name])
        command = pathlib.Path(f"/proc/{booting.pid}/comm")
        children = pathlib.Path(f"/proc/{booting.pid}/task/{booting.pid}/children")
        # Before it becomes `unshare`, the script has short-lived children of its own.
        wait_until(lambda: command.read_text() == "unshare\n" and children.read_text().strip())
        self.pid = int(children.read_text())
        wait_until(lambda: self.tries("systemctl is-active machine.target"))
        ip("link", "add", "eth0", "netns", str(self.pid), "type", "veth", "peer", "name", self.port)
        ip("link", "set", self.port, "master", switch, "up")
        self.run(f"ip address add {address}/24 dev eth0 && ip link set eth0 up")
        self.before = self.changes()

    def plug(self, is_plugged: bool) -> None:
        """Puts its cable in, or pulls it."""
        ip("link", "set", self.port, "up" if is_plugged else "down")

    def write(self, path: str, text: str) -> None:
        self.file(path).parent.mkdir(exist_ok=True)
        self.file(path).write_text(text)

    def tries(self, command: str) -> subprocess.CompletedProcess[str] | None:
        """What became of a command, if it went well."""
        done = self.told(command)
        return None if done.returncode else done

    def told(self, command: str) -> subprocess.CompletedProcess[str]:
        """What became of a command."""
        return told(["nsenter", "--all", f"--target={self.pid}", "/bin/sh", "-c", command])

    def run(self, command: str) -> str:
        """What a command says that has to go well."""
        done = self.told(command)
        assert done.returncode == 0, f"{self.name}: {command}\n{done.stdout}{done.stderr}{self.log()}"
        return done.stdout

    def log(self) -> str:
        """The service's last words."""
        return self.told("journalctl --unit=lineside --lines=20 --no-pager --output=cat").stdout

    def copy(self, kind: str, version: str) -> str:
        """Copies a package there, such as `lineside-{}-*.tar.xz`, and says where it is."""
        package = next(PACKAGES.glob(kind.format(version)))
        shutil.copy(package, self.file("/tmp"))
        return f"/tmp/{package.name}"

    def unpack(self, version: str) -> str:
        """The directory there of the archive of that version."""
        archive = self.copy(ARCHIVE, version)
        self.run(f"tar --extract --directory=/tmp --file={archive}")
        return archive.removesuffix(".tar.xz")

    def file(self, path: str) -> pathlib.Path:
        """A file there, as this process reaches it."""
        return pathlib.Path(f"/proc/{self.pid}/root{path}")

    def give(self, model: str) -> None:
        """Puts a sample model where the service finds it."""
        shutil.copytree(SAMPLES / model, self.file("/var/lib/lineside/models") / model, dirs_exist_ok=True)

    @functools.cached_property
    def credentials(self) -> dict[str, Any]:
        """The options of `fetch` for a client on another machine: a key and the CA's certificate. Needs the CA host."""
        key = wait_until(lambda: self.tries("lineside keys create --name mes"), self.log).stdout.strip()
        return {"headers": {"X-Api-Key": key}, "tls": ssl.create_default_context(cadata=self.run("lineside certs ca"))}

    def add(self, *, has_key: bool = True) -> list[float]:
        """What the model `add` makes of [1, 2] and [3, 4], asked over the network once it is loaded."""
        options = self.credentials if has_key else {}
        response = wait_until(lambda: fetch(f"{self.address}:8080", "/v2/models/add/infer", ADD, **options), self.log)
        data: list[float] = response.json()["outputs"][0]["data"]
        return data

    def alive(self) -> int:
        """How many members of its cluster are alive."""
        members = json.loads(self.run("lineside members --output json"))["members"]
        return sum(member["state"] == "alive" for member in members)

    def process(self) -> str:
        """The process id of the service."""
        return self.run("systemctl show --property=MainPID --value lineside").strip()

    def changes(self) -> set[str]:
        """The files and directories that this machine's own files do not have, or have otherwise."""
        top = self.file("/run/changes")
        changed = set()
        for directory, _, files in os.walk(top):
            here = pathlib.Path("/", pathlib.Path(directory).relative_to(top))
            changed |= {str(here / name) for name in files if differs(pathlib.Path(directory, name), here / name)}
            if not here.is_dir():
                changed.add(str(here))
        return {path for path in changed if not path.startswith(TRACES) and path not in [*BACKUPS, WANTS]}

    def left_behind(self) -> set[str]:
        """What is otherwise there than it was when the machine had just started."""
        return self.changes() ^ self.before


def differs(there: pathlib.Path, here: pathlib.Path) -> bool:
    """Whether a file is not the same; one that was removed there is a device of its own kind."""
    if there.is_symlink() or here.is_symlink():
        return not (there.is_symlink() and here.is_symlink() and there.readlink() == here.readlink())
    return not (there.is_file() and here.is_file() and filecmp.cmp(there, here, shallow=False))


def told(command: list[object], surroundings: dict[str, str] | None = None) -> subprocess.CompletedProcess[str]:
    """What became of a command on this machine. A rollout waits for three machines, two minutes for each."""
    words = [str(word) for word in command]
    return subprocess.run(words, check=False, env=surroundings, capture_output=True, text=True, timeout=600)


def ip(*arguments: str) -> None:
    """Changes the network."""
    subprocess.run(["ip", *arguments], check=True)
