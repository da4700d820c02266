"""Machines on one switch, each with its own network, host name, processes and home, and an ordinary user."""

import contextlib
import ctypes
import json
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

from .process import wait_until

SWITCH = "10.0.0.1"
ADDRESSES = {"press": "10.0.0.7", "weld": "10.0.0.8", "paint": "10.0.0.9", "hq": "10.0.0.10", "laptop": "10.0.0.11"}
# For keepalived.
VIRTUAL_IP, VIRTUAL_NAME = "10.0.0.100", "vision.lan"
CLONE_NEWNET = 0x4000_0000
# A small switch's buffer for one port, and the 1,000 packets that Linux queues for a network card.
PORT_BUFFER, CARD_BUFFER = "256kb", "1500kb"


class Namespaces:
    """They end, with every process in them, when their first process reads the end of its input."""

    def __init__(self, *flags: str, setup: str = "true") -> None:
        command = ["unshare", "--net", "--pid", "--fork", "--kill-child", *flags, "sh", "-ec", f"{setup}; echo; exec cat"]
        self.popen = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert self.popen.stdout and self.popen.stdout.readline(), "the namespaces cannot be created"
        self.pid = child_of(self.popen)

    def ip(self, *commands: str) -> None:
        batch = ["nsenter", "--net", f"--target={self.pid}", "ip", "-batch", "-"]
        subprocess.run(batch, input="\n".join(commands), text=True, check=True)

    def run(self, command: str) -> str:
        """Runs a program in the network, and returns its output."""
        return subprocess.check_output(["nsenter", "--net", f"--target={self.pid}", *command.split()], text=True)

    @contextlib.contextmanager
    def network(self) -> Iterator[None]:
        """Moves this thread into the network. Its new sockets, threads and processes stay there."""
        with open("/proc/thread-self/ns/net") as own, open(f"/proc/{self.pid}/ns/net") as other:
            assert ctypes.CDLL(None).setns(other.fileno(), CLONE_NEWNET) == 0
            try:
                yield
            finally:
                assert ctypes.CDLL(None).setns(own.fileno(), CLONE_NEWNET) == 0

    def close(self) -> None:
        self.popen.communicate()


def child_of(popen: subprocess.Popen[bytes]) -> int:
    return int(wait_until(Path(f"/proc/{popen.pid}/task/{popen.pid}/children").read_text))


class Lan:
    """Nothing on it has a route to any other network."""

    def __init__(self, directory: Path, cleanup: contextlib.ExitStack) -> None:
        self.cleanup = cleanup
        self.hosts = directory / "hosts"
        hosts = {"localhost": "127.0.0.1", **ADDRESSES, VIRTUAL_NAME: VIRTUAL_IP}
        self.hosts.write_text("".join(f"{address} {name}\n" for name, address in hosts.items()))
        self.machines: dict[str, Namespaces] = {}
        self.switch = cleanup.enter_context(contextlib.closing(Namespaces()))
        self.switch.ip("link add lan type bridge mcast_snooping 0", f"address add {SWITCH}/24 dev lan", "link set lan up")

    def add(self, name: str) -> list[str]:
        """Starts a machine, and returns the command that runs a program on it."""
        flags = ["--map-user=1000", "--map-group=1000", "--keep-caps", "--uts", "--mount-proc"]
        setup = f"hostname {name}; mount --bind {self.hosts} /etc/hosts; mount -t tmpfs none /dev/shm"
        machine = self.cleanup.enter_context(contextlib.closing(Namespaces(*flags, setup=setup)))
        self.machines[name] = machine
        self.switch.ip(f"link add to-{name} master lan up type veth peer name eth0 netns {machine.pid}")
        machine.ip("link set lo up", f"address add {ADDRESSES[name]}/24 dev eth0", "link set eth0 up")
        machine.ip(f"route add default via {SWITCH}")
        return ["nsenter", f"--target={machine.pid}", "--user", "--preserve-credentials", "--net", "--uts", "--pid", "--mount"]

    def inside(self, name: str) -> contextlib.AbstractContextManager[None]:
        return self.machines[name].network()

    def plug(self, name: str, is_plugged: bool) -> None:
        self.switch.ip(f"link set to-{name} {'up' if is_plugged else 'down'}")

    def limit(self, name: str, mbit: int) -> None:
        """Gives a machine's cable this speed in each direction."""
        shaper = f"root tbf rate {mbit}mbit burst {128 if mbit > 100 else 32}kb limit"
        self.switch.run(f"tc qdisc replace dev to-{name} {shaper} {PORT_BUFFER}")
        self.machines[name].run(f"tc qdisc replace dev eth0 {shaper} {CARD_BUFFER}")

    def received(self, name: str) -> int:
        """The bytes that a machine's limited cable has brought it, with their headers."""
        return int(json.loads(self.switch.run(f"tc -statistics -json qdisc show dev to-{name}"))[0]["bytes"])

    def lose(self, name: str, percent: int, source: str = "") -> None:
        """The machine loses this share of the packets that reach it, from all others or from one. Needs nftables."""
        machine = self.machines[name]
        machine.run("nft add table inet loss")
        machine.run("nft add chain inet loss input { type filter hook input priority 0 ; }")
        match = f"ip saddr {ADDRESSES[source]}" if source else "iifname eth0"
        machine.run(f"nft add rule inet loss input {match} numgen random mod 100 < {percent} drop")

    @contextlib.contextmanager
    def cut(self, *names: str) -> Iterator[None]:
        """The switch drops all packets among these machines, and no others."""
        self.switch.ip(*(f"link set to-{name} type bridge_slave isolated on" for name in names))
        try:
            yield
        finally:
            self.switch.ip(*(f"link set to-{name} type bridge_slave isolated off" for name in names))

    @contextlib.contextmanager
    def listen(self) -> Iterator[socket.socket]:
        """A socket of this process that the machines can reach."""
        with self.switch.network():
            listener = socket.create_server((SWITCH, 0))
        with listener:
            yield listener
