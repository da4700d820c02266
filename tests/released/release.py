"""A release's files, and the clock and ports that its fixture depends on."""

import contextlib
import json
import socket
import time
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

from harness import poll

HERE = Path(__file__).resolve().parent
NAMES = HERE / "names.json"

# The time at which every fixture is made. Jobs, files, budgets and certificates expire, so a check returns to that day.
# It is in the future, because Lineside accepts no time before its build.
MADE = int(datetime(2050, 1, 3, 2, tzinfo=UTC).timestamp())
# Making a fixture takes less time than this, so the clock does not go back.
OPENED = MADE + 3600
DAY_S = 86_400

# A fixture has these listeners' addresses in it, some of them signed. All others get free ports.
LISTENERS = ["weld", "paint", "mill", "cell", "spare", "devices", "broker"]
FIRST_PORT = 17_700


@dataclass(frozen=True, order=True)
class Release:
    version: tuple[int, ...]
    commit: str

    @staticmethod
    def of(version: str, commit: str) -> "Release":
        return Release(numbers(version), commit)

    def __str__(self) -> str:
        return ".".join(map(str, self.version))

    @property
    def archive(self) -> Path:
        return HERE / f"data-{self.commit}.tar.xz"

    @property
    def snapshot(self) -> Path:
        return HERE / f"snapshot-{self.commit}.json"

    def has(self, since: str) -> bool:
        return self.version >= numbers(since)

    def port(self, listener: str) -> int:
        return FIRST_PORT + 10 * (self.version[1] % 20) + LISTENERS.index(listener)

    def address(self, listener: str) -> str:
        return f"127.0.0.1:{self.port(listener)}"

    @contextlib.contextmanager
    def ports(self) -> Iterator[None]:
        """Waits until no other run on this machine uses the release's ports."""
        with socket.socket(socket.AF_UNIX) as lock:

            def take() -> bool:
                with contextlib.suppress(OSError):
                    lock.bind(f"\0lineside-test-port-{self.port(LISTENERS[0])}")
                    return True
                return False

            if not poll(take, 900):
                raise SystemExit(f"another run keeps the ports of {self}")
            yield


def numbers(version: str) -> tuple[int, ...]:
    return tuple(map(int, version.split(".")))


def releases() -> list[Release]:
    """Those that have a fixture, the oldest first."""
    files = HERE.glob("snapshot-*.json")
    return sorted(Release.of(json.loads(file.read_text())["version"], file.stem.split("-")[1]) for file in files)


class Clock:
    """The wall clock of lineside's processes, which starts at a given time."""

    def __init__(self, start: int) -> None:
        self.days_later = (start - MADE) // DAY_S
        self.offset = start - int(time.time())
        library = next(Path("/usr/lib").glob("*/faketime/libfaketime.so.1"), None)
        if library is None:
            raise SystemExit("this needs Debian's package libfaketime")
        self.environment = {"LD_PRELOAD": str(library), "FAKETIME": f"{self.offset:+}", "FAKETIME_DONT_FAKE_MONOTONIC": "1"}

    def now(self) -> float:
        return time.time() + self.offset
