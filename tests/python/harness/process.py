"""Waiting for states, and processes that can be killed and started again with what is on their disks."""

import subprocess
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Generic, Self, TypeVar

T = TypeVar("T")
P = TypeVar("P", bound="Process")

# Generous: only a failing test waits this long.
TIMEOUT_S = 40
LOG_CHARS_MAX = 6000


def poll(probe: Callable[[], T], timeout: float = TIMEOUT_S) -> T:
    """Calls `probe` until its result is true or the timeout passes, and returns the last result."""
    deadline = time.monotonic() + timeout
    while True:
        start = time.monotonic()
        if (result := probe()) or start > deadline:
            return result
        # An expensive probe, such as a command, leaves half of the time to the processes that it waits for.
        time.sleep(min(max(time.monotonic() - start, 0.05), 0.5))


def wait_until(probe: Callable[[], T | None], logs: Callable[[], str] = str, timeout: float = TIMEOUT_S) -> T:
    """Returns the first true result of `probe`, or fails with `logs`."""
    result = poll(probe, timeout)
    assert result, f"timed out after {timeout} s\n{logs()}"
    return result


class Process:
    """A server that writes to a log file. As a context manager it is started, and closed afterwards."""

    def __init__(self, log_file: Path) -> None:
        log_file.parent.mkdir(parents=True, exist_ok=True)
        self.log_file = log_file
        # None while the test does not expect it to run.
        self.popen: subprocess.Popen[bytes] | None = None

    def command_line(self) -> Sequence[str | Path]:
        raise NotImplementedError

    def environment(self) -> Mapping[str, str] | None:
        return None

    def is_ready(self) -> object:
        raise NotImplementedError

    def spawn(self) -> Self:
        """Starts the process without waiting for it."""
        with self.log_file.open("a") as log:
            self.popen = subprocess.Popen(
                self.command_line(), env=self.environment(), stdout=log, stderr=log, start_new_session=True
            )
        return self

    def start(self) -> Self:
        """Starts the process unless it runs, and waits until it is ready."""
        if self.popen is None:
            self.spawn()
        try:
            self.wait_until(self.is_ready, 3 * TIMEOUT_S)
        except BaseException:
            self.close()
            raise
        return self

    def kill(self) -> None:
        if self.popen:
            self.popen.kill()
            self.popen.wait()
            self.popen = None

    def stop(self) -> int | None:
        """Sends SIGTERM, and SIGKILL after a timeout. Returns the exit code, or None if it was not running."""
        if (popen := self.popen) is None:
            return None
        popen.terminate()
        poll(lambda: popen.poll() is not None)
        self.kill()
        return popen.returncode

    def close(self) -> None:
        self.stop()

    def assert_no_crash(self) -> None:
        assert self.popen is None or self.popen.poll() is None, f"exited with {self.popen.returncode}\n{self.logs()}"

    def wait_until(self, probe: Callable[[], T | None], timeout: float = TIMEOUT_S) -> T:
        """Like the function, but fails at once if the process exits unexpectedly."""
        return ProcessGroup({"": self}).wait_until(probe, timeout)

    def logs(self) -> str:
        text = self.log_file.read_text(errors="replace") if self.log_file.exists() else ""
        return f"-- {self.log_file}\n{text[-LOG_CHARS_MAX:]}"

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(self, *_: object) -> None:
        self.close()


class ProcessGroup(Generic[P]):
    """Processes by name, which are watched and closed together."""

    def __init__(self, processes: Mapping[str, P]) -> None:
        self.processes = dict(processes)

    def __getitem__(self, name: str) -> P:
        return self.processes[name]

    def running(self) -> list[P]:
        return [process for process in self.processes.values() if process.popen]

    def wait_until(self, probe: Callable[[], T | None], timeout: float = TIMEOUT_S) -> T:
        """Like the function, but fails at once if a process exits unexpectedly."""

        def checked() -> T | None:
            for process in self.running():
                process.assert_no_crash()
            return probe()

        return wait_until(checked, self.logs, timeout)

    def logs(self) -> str:
        return "\n".join(process.logs() for process in self.processes.values())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        with ThreadPoolExecutor(max(len(self.processes), 1)) as threads:
            list(threads.map(lambda process: process.close(), self.running()))
