"""Where clients reach a gateway: directly, or under tests/plant/enter with a key and through a proxy."""

import contextlib
import itertools
import os
import socket
import ssl
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from .member import ROOT, Member
from .network import free_port
from .process import Process

IS_PLANT = "PLANT" in os.environ
# For each member with a gateway.
PLANT_SETTINGS = {"LINESIDE_CONFIG": f"{os.environ['PLANT']}/lineside.toml"} if IS_PLANT else {}
HOST = "vision.example.com"
PREFIX = "/lineside"
# What a client without a key may do where keys are optional.
METHODS = ["infer", "models.list", "models.get", "models.statistics", "cluster.*"]
NUMBERS = itertools.count()


@dataclass(frozen=True)
class Endpoint:
    """What a client is configured with."""

    # HOST:PORT
    address: str
    key: str = "whatever"
    is_tls: bool = False
    prefix: str = ""

    @property
    def url(self) -> str:
        return f"{'https' if self.is_tls else 'http'}://{self.address}{self.prefix}"

    @property
    def socket_url(self) -> str:
        return f"ws{self.url.removeprefix('http')}/rpc/ws"

    @property
    def socket_tls(self) -> ssl.SSLContext | None:
        """For the threaded client of `websockets`, which can lose its request while it reads TLS 1.3's session tickets."""
        if not self.is_tls:
            return None
        context = ssl.create_default_context()
        context.maximum_version = ssl.TLSVersion.TLSv1_2
        return context

    @property
    def headers(self) -> dict[str, str]:
        """For a client that sends no key unless it needs one."""
        return {"authorization": f"Bearer {self.key}"} if self.is_tls else {}

    @property
    def openai(self) -> dict[str, str]:
        return {"base_url": f"{self.url}/v1", "api_key": self.key}


class Proxy(Process):
    """nginx or HAProxy with its file of deploy/config, in front of a gateway's HOST:PORT and perhaps a standby's."""

    def __init__(self, home: Path, kind: str, *gateways: str) -> None:
        self.kind, self.gateways, self.port = kind, gateways, free_port()
        super().__init__(home / f"{kind}-{self.port}/log")

    def command_line(self) -> Sequence[str | Path]:
        return [ROOT / "tests/plant/proxy", self.kind, self.log_file.parent, str(self.port), *self.gateways]

    def is_ready(self) -> object:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.port)) == 0

    def endpoint(self, key: str, prefix: str = PREFIX) -> Endpoint:
        return Endpoint(f"{HOST}:{self.port}", key, is_tls=True, prefix=prefix)


def client_key(member: Member, *flags: str) -> str:
    """Creates a key with a quota of its own, and waits until the member accepts it."""
    methods = [word for method in METHODS for word in ("--method", method)]
    key = str(member.command("keys", "create", "--name", f"client-{next(NUMBERS)}", *methods, *flags)["key"])
    # Until then each try counts as a guess, which must not throttle the clients' address.
    member.wait_until(lambda: member.fetch("/v2", headers={"X-Api-Key": key, "X-Forwarded-For": "127.0.0.3"}))
    return key


@contextlib.contextmanager
def endpoint_of(founder: Member) -> Iterator[Endpoint]:
    """In a plant, starts nginx in front of the member, and gives the harness a key."""
    if not IS_PLANT:
        yield Endpoint(founder.http)
        return
    founder.api_key = client_key(founder)
    with Proxy(founder.data_dir.parent, "nginx", founder.http) as proxy:
        yield proxy.endpoint(client_key(founder))
