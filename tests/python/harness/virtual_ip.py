"""Three members behind keepalived's address, each on a machine of its own. Needs root."""

import contextlib
import re
import shutil
import socket
import ssl
import subprocess
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Self

from .lan import VIRTUAL_IP, Lan
from .member import BINARY, ROOT, Member, run
from .network import Response, request
from .process import TIMEOUT_S, Process, ProcessGroup

NAMES = ["press", "weld", "paint"]
# The machine of the clients.
CLIENT = "laptop"


class Keepalived(Process):
    """Debian's keepalived, with a machine's network and nothing else of it. It is ready once it may take the address."""

    def __init__(self, lan: Lan, machine: str, directory: Path, configuration: str) -> None:
        super().__init__(directory / f"keepalived-{machine}.log")
        self.lan, self.machine = lan, machine
        self.log_file.with_suffix(".conf").write_text(configuration)

    def command_line(self) -> list[str | Path]:
        file = self.log_file.with_suffix
        files = [f"--use-file={file('.conf')}", f"--pid={file('.pid')}", f"--vrrp_pid={file('.vrrp')}"]
        return ["/usr/sbin/keepalived", "--vrrp", "--dont-fork", "--log-console", "--no-syslog", *files]

    def environment(self) -> dict[str, str]:
        return {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin"}

    def spawn(self) -> Self:
        self.log_file.write_text("")
        with self.lan.inside(self.machine):
            return super().spawn()

    def is_ready(self) -> object:
        return re.findall(r"Entering (\w+) STATE", self.log_file.read_text())[-1:] in (["BACKUP"], ["MASTER"])


class Machine(Member):
    """A member with the default ports and timeouts, whose commands and requests stay on its machine."""

    def __init__(self, lan: Lan, home: Path, name: str, flags: Sequence[str], binary: Path) -> None:
        # The free space of the machine that runs the tests must not matter.
        settings = {"LINESIDE__JOBS__DISK_FREE_PERCENT": "0"}
        super().__init__(home, name, flags=flags, settings=settings, binary=binary, detecting=True)
        self.lan, self.ca_file = lan, home / "ca.pem"

    def tls(self) -> ssl.SSLContext | None:
        """Requests use HTTPS once a test has saved the CA certificate."""
        return ssl.create_default_context(cafile=self.ca_file) if self.ca_file.exists() else None

    def spawn(self) -> Self:
        with self.lan.inside(self.name):
            return super().spawn()

    def run(self, *arguments: str | Path, timeout: float = TIMEOUT_S) -> subprocess.CompletedProcess[str]:
        with self.lan.inside(self.name):
            return super().run(*arguments, timeout=timeout)

    def fetch(self, path: str, body: Any = None, headers: Mapping[str, str] | None = None, **options: Any) -> Response | None:
        with self.lan.inside(self.name):
            return super().fetch(path, body, headers, tls=self.tls(), **options)

    def post(self, path: str, body: Any, headers: Mapping[str, str] | None = None) -> Response:
        with self.lan.inside(self.name):
            return request(self.http, "POST", path, body, self.with_key(headers), tls=self.tls())


class Site(ProcessGroup[Process]):
    """The machines of `NAMES` and `CLIENT` on one switch, with the processes that run on them."""

    def __init__(self, home: Path, cleanup: contextlib.ExitStack) -> None:
        super().__init__({})
        home.mkdir(exist_ok=True)
        self.home, self.lan = home, Lan(home, cleanup)
        self.enter = {name: self.lan.add(name) for name in [*NAMES, CLIENT]}
        self.members: dict[str, Machine] = {}
        self.keepaliveds: dict[str, Keepalived] = {}
        cleanup.enter_context(self)

    def add_member(self, name: str, flags: Sequence[str], binary: Path = BINARY) -> Machine:
        """Does not start it."""
        self.processes[name] = self.members[name] = Machine(self.lan, self.home, name, flags, binary)
        return self.members[name]

    def start_keepalived(self, name: str, configuration: str | None = None) -> None:
        """By default with what the machine's member prints."""
        configuration = configuration or self.members[name].command("config", "keepalived")["configuration"]
        self.processes[f"keepalived-{name}"] = self.keepaliveds[name] = Keepalived(self.lan, name, self.home, str(configuration))
        self.keepaliveds[name].start()

    def push(self, name: str, settings: str) -> None:
        (self.home / "pushed.toml").write_text(settings)
        self.members[name].command("config", "push", self.home / "pushed.toml", timeout=10 * TIMEOUT_S)

    def holders(self) -> list[str]:
        """The machines that have the address."""
        found = []
        for name in NAMES:
            with self.lan.inside(name), socket.socket() as probe, contextlib.suppress(OSError):
                probe.bind((VIRTUAL_IP, 0))
                found.append(name)
        return found

    def settled_holder(self) -> str:
        """Waits until one machine has the address, and all others could take it."""
        self.wait_until(lambda: all(keepalived.is_ready() for keepalived in self.keepaliveds.values()), 3 * TIMEOUT_S)

        def only_holder() -> str | None:
            found = self.holders()
            return found[0] if len(found) == 1 else None

        return self.wait_until(only_holder)

    def move_address(self, name: str) -> None:
        others = [keepalived for other, keepalived in self.keepaliveds.items() if other != name]
        if self.settled_holder() != name:
            for keepalived in others:
                keepalived.stop()
            self.wait_until(lambda: self.holders() == [name])
            for keepalived in others:
                keepalived.start()
        assert self.settled_holder() == name

    def destroy(self, name: str) -> None:
        """Takes the machine off the network without a goodbye, and deletes its data."""
        self.lan.plug(name, False)
        self.members[name].kill()
        self.keepaliveds.pop(name).stop()
        shutil.rmtree(self.members[name].data_dir)


@contextlib.contextmanager
def cluster_site(home: Path, models: Iterable[str], settings: str = "", binary: Path = BINARY) -> Iterator[Site]:
    """A cluster with these sample models and pushed settings, set up as docs/operations/virtual-ip.md says."""
    # The machines cannot download it.
    run("runtime", "install", binary=binary).check_returncode()
    with contextlib.ExitStack() as cleanup:
        site = Site(home, cleanup)
        founder, *others = [site.add_member(name, ["--name", name], binary) for name in NAMES]
        founder.start()
        for member in others:
            member.join_token = founder.command("token", "create")["token"]
            member.start()
        site.wait_until(lambda: founder.rpc("cluster.status").get("alive") == len(NAMES))
        for model in models:
            founder.command("models", "push", ROOT / "models/repository" / model, timeout=3 * TIMEOUT_S)
        site.wait_until(lambda: founder.run("status").returncode == 0, 3 * TIMEOUT_S)
        site.push(founder.name, f'gateway.virtual_ip = "{VIRTUAL_IP}"\n{settings}')
        for name in NAMES:
            site.start_keepalived(name)
        site.settled_holder()
        yield site
