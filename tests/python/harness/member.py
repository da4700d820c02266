"""Members and clusters: processes of the binary under test."""

import contextlib
import json
import os
import shutil
import sqlite3
import subprocess
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import Any, Self

from .network import Response, fetch, free_port, request
from .patient import PATIENT_VARIABLE, patient_settings
from .process import TIMEOUT_S, Process, ProcessGroup

ROOT = Path(__file__).resolve().parents[3]
BINARY = ROOT / (os.environ.get("BINARY") or "target/debug/lineside")

# Environment variables.
Settings = Mapping[str, str]


def environment(settings: Settings | None) -> dict[str, str]:
    """A command's environment: that of this process, without the developer's own settings."""
    inherited = ["LINESIDE_CACHE", PATIENT_VARIABLE]
    kept = {name: value for name, value in os.environ.items() if not name.startswith("LINESIDE") or name in inherited}
    return {**kept, **(settings or {})}


def run(
    *arguments: str | Path, binary: str | Path = BINARY, settings: Settings | None = None, timeout: float = 3 * TIMEOUT_S
) -> subprocess.CompletedProcess[str]:
    """Runs a command of the binary, which may fail."""
    # A session is a scheduling group. In that of the suites' drivers, a backup's nice 19 would starve it.
    return subprocess.run(
        [binary, *arguments], env=environment(settings), capture_output=True, text=True, timeout=timeout, start_new_session=True
    )


def copy_models(repository: Path, names: Iterable[str]) -> Path:
    """Copies sample, test, exported or published models into a model repository, and returns it."""
    for name in names:
        sources = (ROOT / "models" / folder / name for folder in ["repository", "test", "exported", "real"])
        shutil.copytree(next(source for source in sources if source.is_dir()), repository / name)
    return repository


class Member(Process):
    """A member with the data directory `home/name`. A restart keeps its data and its ports.

    It listens on free ports of loopback, without mDNS, unless `flags` replaces the flags that say so. It has the settings
    of tests/patient.env, unless `settings` or its file sets them. With `detecting` it keeps the product's timeouts: for a
    test in which it must detect a dead or silent peer, or which pushes a timeout.
    """

    def __init__(
        self,
        home: Path,
        name: str = "press",
        *,
        role: str = "up",
        models: Path | None = None,
        settings: Settings | None = None,
        flags: Sequence[str | Path] | None = None,
        binary: str | Path = BINARY,
        detecting: bool = False,
    ) -> None:
        super().__init__(home / f"{name}.log")
        self.name, self.data_dir, self.binary, self.settings = name, home / name, binary, dict(settings or {})
        self.detecting = detecting
        if flags is None:
            flags = ["--name", name, "--no-mdns", "--listen", f"127.0.0.1:{free_port()}"]
            if role != "node":
                flags += ["--http", f"127.0.0.1:{free_port()}"]
            if role != "gateway" and models:
                flags += ["--models", str(models)]
            # The free space of the machine that runs the tests must not matter.
            self.settings.setdefault("LINESIDE__JOBS__DISK_FREE_PERCENT", "0")
        self.arguments: list[str | Path] = [role, *flags, "--data-dir", self.data_dir]
        # Used by the next start only.
        self.join_token: str | None = None
        # The contents of run/address, and the HOST:PORT of the gateway in it.
        self.address: dict[str, Any] = {}
        self.http = ""
        # The API key of `fetch` and `post`, where keys are required.
        self.api_key = ""

    def command_line(self) -> list[str | Path]:
        return [self.binary, *self.arguments, *(["--join", self.join_token] if self.join_token else [])]

    def environment(self) -> dict[str, str]:
        inherited = {name: value for name, value in environment(None).items() if name != PATIENT_VARIABLE}
        return inherited | patient_settings([self.own_file()], detecting=self.detecting) | self.settings

    def own_file(self) -> str:
        """The text of the member's settings file, if it has one."""
        file = Path(dict(pairwise(self.arguments)).get("--config") or self.settings.get("LINESIDE_CONFIG", ""))
        return file.read_text(errors="replace") if file.is_file() else ""

    def spawn(self) -> Self:
        # A killed member leaves its address file behind. Marked, it can be told from the new one.
        with contextlib.suppress(FileNotFoundError):
            os.utime(self.data_dir / "run/address", (0, 0))
        super().spawn()
        self.join_token = None
        return self

    def is_ready(self) -> object:
        file = self.data_dir / "run/address"
        with contextlib.suppress(OSError, ValueError):
            if file.stat().st_mtime:
                self.address = json.loads(file.read_text())
                self.http = self.address.get("http") or ""
                return True
        return False

    def wait_for_models(self, names: Iterable[str]) -> None:
        for name in names:
            self.wait_until(partial(self.fetch, f"/v2/models/{name}/ready"), 3 * TIMEOUT_S)

    def run(self, *arguments: str | Path, timeout: float = TIMEOUT_S) -> subprocess.CompletedProcess[str]:
        """Runs a command on this member's data directory, which may fail."""
        return run(*arguments, "--data-dir", self.data_dir, binary=self.binary, timeout=timeout)

    def command(self, *arguments: str | Path, timeout: float = TIMEOUT_S) -> Any:
        """Runs a command that must succeed, and returns its JSON output."""
        done = self.run(*arguments, "-o", "json", timeout=timeout)
        assert done.returncode == 0, f"{arguments}: {done.stderr}"
        return json.loads(done.stdout)

    def with_key(self, headers: Mapping[str, str] | None) -> dict[str, str]:
        return {**({"X-Api-Key": self.api_key} if self.api_key else {}), **(headers or {})}

    def fetch(self, path: str, body: Any = None, headers: Mapping[str, str] | None = None, **options: Any) -> Response | None:
        return fetch(self.http, path, body, headers=self.with_key(headers), **options)

    def post(self, path: str, body: Any, headers: Mapping[str, str] | None = None) -> Response:
        return request(self.http, "POST", path, body, self.with_key(headers))

    def call(self, path: str, body: Any) -> Any:
        """Posts a request that must succeed, and returns its JSON response."""
        response = self.post(path, body)
        assert response.status == 200, response
        return response.json()

    def rpc(self, method: str) -> dict[str, Any]:
        """A probe: the result of a JSON-RPC method, or an empty dict."""
        response = self.fetch("/rpc", {"jsonrpc": "2.0", "id": 1, "method": method, "params": {}})
        return dict(response.json().get("result", {})) if response else {}

    def query_jobs(self, sql: str) -> list[Any]:
        """Reads the member's job store directly."""
        with contextlib.closing(sqlite3.connect(f"file:{self.data_dir}/jobs/jobs.db?mode=ro", uri=True)) as store:
            return store.execute(sql).fetchall()


class Cluster(ProcessGroup[Member]):
    """Members with the model repository `home/models`. The first one founds the cluster, and is the one that is queried."""

    def __init__(self, home: Path, models: Iterable[str], settings: Settings | None = None, *, detecting: bool = False) -> None:
        super().__init__({})
        self.detecting = detecting
        self.home, self.models, self.settings = home, copy_models(home / "models", models), settings or {}

    @property
    def founder(self) -> Member:
        return next(iter(self.processes.values()))

    def add(self, name: str, role: str = "up", settings: Settings | None = None) -> Member:
        """Starts a new member, which joins the others. It may have the name of one that was destroyed."""
        settings = {**self.settings, **(settings or {})}
        member = Member(self.home, name, role=role, models=self.models, settings=settings, detecting=self.detecting)
        if self.processes:
            member.join_token = self.founder.command("token", "create")["token"]
        self.processes[name] = member
        return member.start()

    def destroy(self, name: str) -> None:
        """Kills a member and deletes its data."""
        self[name].kill()
        shutil.rmtree(self[name].data_dir)

    def alive(self) -> int | None:
        return self.founder.rpc("cluster.status").get("alive")

    def members(self) -> list[dict[str, Any]]:
        return list(self.founder.rpc("cluster.members").get("members", []))

    def serving(self, model: str) -> set[str]:
        """The names of the live members on which a model is ready."""
        models = {row["name"]: (row.get("member") or {}).get("models", []) for row in self.members() if row["state"] == "alive"}
        return {name for name, rows in models.items() if any((row["name"], row["state"]) == (model, "READY") for row in rows)}
