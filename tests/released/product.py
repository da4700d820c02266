"""A lineside on the data directory of a release: its commands, its processes, its HTTP port."""

import json
import os
import ssl
import time
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from harness import Member, Response, request, run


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


class StartError(Exception):
    """A member did not come up; the text is the end of its log."""


class Product:
    """The binary that is checked, and the release's data: `press` has the authority, `paint` and `weld` joined it."""

    def __init__(self, binary: str, root: Path) -> None:
        self.binary = binary
        self.root = root
        self.data = root / "press"
        self.settings = root / "lineside.toml"
        self.where = ["--config", str(self.settings), "--data-dir", str(self.data)]
        self.keys = dict(line.split() for line in (root / "keys.txt").read_text().splitlines())
        self.days_later = int(os.environ.get("LATER", "0"))
        self.environment = fake_time(self.days_later)

    def now(self) -> float:
        return time.time() + self.days_later * 86_400

    def run(self, *arguments: str) -> Outcome:
        """Runs a command that names its places itself."""
        done = run(*arguments, binary=self.binary, settings=self.environment)
        return Outcome(done.returncode, done.stdout, done.stderr)

    def call(self, *arguments: str) -> Outcome:
        """Runs a command on the data directory and settings of the release."""
        return self.run(*arguments, *self.where)

    def accepts(self, arguments: list[str]) -> bool:
        return self.run(*arguments, "--help").code == 0

    def certificate(self, directory: Path) -> dict[str, Any]:
        identity: dict[str, Any] = self.run("certs", "show", str(directory), "-o", "json").json()["identity"]
        return identity

    def members(self) -> dict[str, Any]:
        outcome = self.call("members", "-o", "json")
        return {row["name"]: row for row in outcome.json()["members"]} if outcome.code == 0 else {}

    def up(self) -> "ReleasedMember":
        return self.start("press", "up", "--config", str(self.settings), "--no-init")

    def start(self, name: str, role: str, *flags: str) -> "ReleasedMember":
        member = ReleasedMember(self.root, name, role=role, flags=flags, binary=self.binary, settings=self.environment)
        member.keys = self.keys
        try:
            return member.start()
        except AssertionError as error:
            raise StartError("\n".join(str(error).splitlines()[-12:])) from error


class ReleasedMember(Member):
    """A member that is sent the API keys of the release."""

    keys: dict[str, str]

    def ask(self, asked: Request, tls: ssl.SSLContext | None = None) -> Response:
        key = {"X-Api-Key": self.keys[asked.key]} if asked.key else {}
        return request(self.http, asked.method, asked.path, asked.body, {**(asked.headers or {}), **key}, tls)

    def get(self, path: str, key: str | None = "full") -> Response:
        return self.ask(Request("GET", path, key=key))


def fake_time(days_later: int) -> dict[str, str]:
    """The environment variables that move the clock of lineside alone."""
    if not days_later:
        return {}
    library = next(Path("/usr/lib").glob("*/faketime/libfaketime.so.1"), None)
    if library is None:
        raise SystemExit("LATER needs Debian's package libfaketime")
    return {"LD_PRELOAD": str(library), "FAKETIME": f"+{days_later}d", "FAKETIME_DONT_FAKE_MONOTONIC": "1"}
