"""A lineside on the data directory of a release: its commands, its processes, its HTTP port."""

import json
import ssl
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from harness import Member, Response, request, run
from release import Clock, Release

CONNECT_ATTEMPTS = 5


@dataclass(frozen=True)
class Request:
    method: str
    path: str
    body: Any = None
    # A name in keys.txt; None sends no key.
    key: str | None = "full"
    headers: Mapping[str, str] | None = None


@dataclass(frozen=True)
class Outcome:
    """What became of a command."""

    code: int
    out: str
    errors: str

    def json(self) -> Any:
        return json.loads(self.out)


def succeed(command: Callable[[], Outcome]) -> Outcome:
    """Runs a command that must succeed. A busy machine can miss a handshake's timeout, and has then sent nothing."""
    for _ in range(CONNECT_ATTEMPTS):
        if "cannot be reached" not in (outcome := command()).errors:
            break
    assert outcome.code == 0, outcome.errors + outcome.out
    return outcome


class Product:
    """The binary that is checked, and the release's data: `press` has the authority, `paint` and `weld` joined it."""

    def __init__(self, binary: str, root: Path, release: Release, clock: Clock) -> None:
        self.binary = binary
        self.release = release
        self.clock = clock
        self.root = root
        self.data = root / "press"
        self.settings = root / "lineside.toml"
        self.where = ["--config", str(self.settings), "--data-dir", str(self.data)]
        self.keys = dict(line.split() for line in (root / "keys.txt").read_text().splitlines())

    def run(self, *arguments: str) -> Outcome:
        """Runs a command that names its places itself."""
        done = run(*arguments, binary=self.binary, settings=self.clock.environment)
        return Outcome(done.returncode, done.stdout, done.stderr)

    def call(self, *arguments: str) -> Outcome:
        """Runs a command on the data directory and settings of the release."""
        return self.run(*arguments, *self.where)

    def accepts(self, arguments: list[str]) -> bool:
        return run(*arguments, "--help", binary=self.binary).returncode == 0

    def certificate(self, directory: Path) -> dict[str, Any]:
        identity: dict[str, Any] = self.run("certs", "show", str(directory), "-o", "json").json()["identity"]
        return identity

    def members(self) -> dict[str, Any]:
        outcome = self.call("members", "-o", "json")
        return {row["name"]: row for row in outcome.json()["members"]} if outcome.code == 0 else {}

    def up(self) -> "ReleasedMember":
        return self.start("press", "up", "--config", str(self.settings), "--no-init")

    def node(self, name: str, *flags: str) -> "ReleasedMember":
        """Starts a member at the address that `press` remembers."""
        place = ["--models", str(self.data / "models"), "--listen", self.release.address(name)]
        return self.start(name, "node", "--no-mdns", "--name", name, *place, *flags)

    def start(self, name: str, role: str, *flags: str) -> "ReleasedMember":
        member = ReleasedMember(self.root, name, role=role, flags=flags, binary=self.binary, settings=self.clock.environment)
        member.keys = self.keys
        return member.start()


class ReleasedMember(Member):
    """A member that is sent the API keys of the release."""

    keys: dict[str, str]

    def ask(self, asked: Request, tls: ssl.SSLContext | None = None) -> Response:
        key = {"X-Api-Key": self.keys[asked.key]} if asked.key else {}
        return request(self.http, asked.method, asked.path, asked.body, {**(asked.headers or {}), **key}, tls)

    def get(self, path: str, key: str | None = "full") -> Response:
        return self.ask(Request("GET", path, key=key))
