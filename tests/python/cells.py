"""A plant's network with cells behind NAT routers, and members on it. Needs root, iproute2 and nftables."""

import contextlib
import subprocess
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, Self

from harness import BINARY, TIMEOUT_S, Member, ProcessGroup, Response
from harness.lan import CARD_BUFFER, PORT_BUFFER, Namespaces

# Every cell has this subnet, and its first machine this address.
INNER_ROUTER, INNER = "192.168.0.1", "192.168.0.10"
NAT_IDLE_S = 30


def nft(machine: Namespaces, rules: str) -> None:
    with machine.network():
        subprocess.run(["nft", "-f", "-"], input=f"flush ruleset\n{rules}\n", text=True, check=True)


class PlacedMember(Member):
    """A member with default addresses on a machine, where its commands and HTTP clients run too."""

    machine: Namespaces

    def spawn(self) -> Self:
        with self.machine.network():
            return super().spawn()

    def run(self, *arguments: str | Path, timeout: float = TIMEOUT_S) -> subprocess.CompletedProcess[str]:
        with self.machine.network():
            return super().run(*arguments, timeout=timeout)

    def fetch(self, path: str, body: Any = None, headers: Mapping[str, str] | None = None, **options: Any) -> Response | None:
        with self.machine.network():
            return super().fetch(path, body, headers, **options)

    def post(self, path: str, body: Any, headers: Mapping[str, str] | None = None) -> Response:
        with self.machine.network():
            return super().post(path, body, headers)

    def infer(self, model: str = "add", length: int = 1) -> Response:
        """Calls a copy of the sample `add`."""
        inputs = [{"name": name, "datatype": "FP32", "shape": [length], "data": [2] * length} for name in "ab"]
        return self.post(f"/v2/models/{model}/infer", {"inputs": inputs})

    def rows(self) -> dict[str, Any]:
        """The rows of `lineside members`, by name."""
        return {row["name"]: row for row in self.command("members")["members"]}

    def paths(self) -> dict[str, str]:
        """The path of this member's calls to each live member, by name."""
        listing = self.command("members")
        names = {row["node"]: row["name"] for row in listing["members"] if row["state"] == "alive"}
        return {names[link["node"]]: link["path"] for link in listing["links"] if link["node"] in names and link["path"]}


class Plant(ProcessGroup[PlacedMember]):
    """Machines on the network 10.0.0.0/24, which leads nowhere else. The first member founds the cluster."""

    def __init__(self, home: Path, cleanup: contextlib.ExitStack, binary: Path, *, detecting: bool) -> None:
        super().__init__({})
        self.home, self.cleanup, self.binary, self.detecting = home, cleanup, binary, detecting
        self.switch, self.hosts = self.namespace(), 0
        self.switch.ip("link add lan up type bridge")
        self.routers: dict[Namespaces, Namespaces] = {}

    def namespace(self) -> Namespaces:
        machine = self.cleanup.enter_context(contextlib.closing(Namespaces()))
        machine.ip("link set lo up")
        return machine

    def machine(self, address: str = "", mbit: int = 0) -> Namespaces:
        """Plugs a machine into the plant's network, with the next free address unless it is given one."""
        machine, self.hosts = self.namespace(), self.hosts + 1
        self.switch.ip(f"link add port{self.hosts} master lan up type veth peer name eth0 netns {machine.pid}")
        machine.ip(f"address add {address or f'10.0.0.{self.hosts}/24'} dev eth0", "link set eth0 up")
        if mbit:
            shaper = f"root tbf rate {mbit}mbit burst {128 if mbit > 100 else 32}kb limit"
            self.switch.run(f"tc qdisc add dev port{self.hosts} {shaper} {PORT_BUFFER}")
            machine.run(f"tc qdisc add dev eth0 {shaper} {CARD_BUFFER}")
        return machine

    def cell(self, mbit: int = 0) -> Namespaces:
        """Returns a machine behind a NAT router of its own."""
        router, machine = self.machine(mbit=mbit), self.namespace()
        router.ip(f"link add eth1 up type veth peer name eth0 netns {machine.pid}", f"address add {INNER_ROUTER}/24 dev eth1")
        machine.ip(f"address add {INNER}/24 dev eth0", "link set eth0 up", f"route add default via {INNER_ROUTER}")
        self.routers[machine] = router
        self.restart_router(machine)
        with router.network():
            Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
            for name in "udp_timeout", "udp_timeout_stream":
                Path(f"/proc/sys/net/netfilter/nf_conntrack_{name}").write_text(str(NAT_IDLE_S))
        return machine

    def restart_router(self, machine: Namespaces, ports: str = "") -> None:
        """The cell's router forgets its mappings, and takes new ones from `ports`, such as `2000-2999`."""
        router, to = self.routers[machine], f"meta l4proto udp masquerade to :{ports}" if ports else "masquerade"
        rewrite = f"chain out {{ type nat hook postrouting priority 100; oifname eth0 {to}; }}"
        nft(router, f"table ip nat {{ {rewrite}; chain in {{ type filter hook input priority 0; iifname eth0 drop; }}; }}")
        # Linux drops the masqueraded flows of an interface that goes down.
        router.ip("link set eth0 down", "link set eth0 up")

    def member(self, name: str, role: str, machine: Namespaces, *flags: str | Path) -> PlacedMember:
        """Returns a member that is not started yet."""
        member = PlacedMember(
            self.home,
            name,
            role=role,
            flags=["--name", name, "--no-mdns", *flags],
            settings={"LINESIDE__JOBS__DISK_FREE_PERCENT": "0"},
            binary=self.binary,
            detecting=self.detecting,
        )
        member.machine = machine
        if self.processes:
            member.join_token = next(iter(self.processes.values())).command("token", "create")["token"]
        self.processes[name] = member
        self.cleanup.callback(member.kill)
        return member

    def add(self, name: str, role: str, machine: Namespaces, *flags: str | Path) -> PlacedMember:
        return self.member(name, role, machine, *flags).start()


@contextlib.contextmanager
def plant_with_cells(home: Path, binary: Path = BINARY, *, detecting: bool = False) -> Iterator[Plant]:
    with contextlib.ExitStack() as cleanup:
        yield Plant(home, cleanup, binary, detecting=detecting)
