"""A reader's shell on one machine."""

import contextlib
import os
import re
import signal
import subprocess
import tempfile
import threading
import tty
from pathlib import Path
from typing import BinaryIO

from harness import poll
from harness.lan import child_of
from steps import Command, File

# Members start, load models and find each other meanwhile.
STEP_TIMEOUT_S = float(os.environ.get("STEP_TIMEOUT_S", 300))
# Converting a language model takes 25 s, and yields to all else that computes.
COMMAND_TIMEOUT_S = 400
STARTS_MEMBER = re.compile(r"((?:\w+=\S+ )*)(lineside (up|node|gateway)\b|\$\(lineside token create)")


class Terminal:
    def __init__(self, enter: list[str], home: Path, environment: dict[str, str]) -> None:
        self.enter, self.home = enter, home
        self.environment = {"HOME": str(home), "PWD": str(home), "USER": "anna", "LANG": "C.UTF-8", "NO_COLOR": "1"}
        self.environment |= environment
        # By data directory.
        self.members: dict[Path, subprocess.Popen[bytes]] = {}
        self.jobs: list[subprocess.Popen[bytes]] = []
        self.logs: list[Path] = []

    def path(self, text: str) -> Path:
        return self.home / text[2:] if text.startswith("~/") else Path(self.environment["PWD"], text)

    def save(self, file: File) -> None:
        path = self.path(file.path)
        assert path.is_relative_to(self.home) and ".." not in path.parts, f"{file.path} is outside the home directory"
        path.parent.mkdir(parents=True, exist_ok=True)
        with path.open("a" if file.append else "w") as opened:
            opened.write(f"\n{file.text}" if file.append else file.text)

    def run(self, command: Command) -> str:
        """Returns the output, once it is as the page shows it."""
        if command.exit_code == 0 and (member := STARTS_MEMBER.match(command.text)):
            return self.start_member(command, member)
        if command.text.endswith(" &"):
            job, output = self.start(command, command.text.removesuffix(" &"))
            self.jobs.append(job)
            return output
        if killed := re.fullmatch(r"kill( -9)?((?: %\d)+)(; wait)?", command.text):
            for number in re.findall(r"\d", killed[2]):
                job = self.jobs[int(number) - 1]
                if killed[3]:
                    # `nsenter` would end before its child.
                    os.kill(child_of(job), signal.SIGTERM)
                    job.wait(STEP_TIMEOUT_S)
                else:
                    os.killpg(job.pid, signal.SIGKILL if killed[1] else signal.SIGTERM)
            return ""
        output, problem = "", None

        def attempt() -> bool:
            nonlocal output, problem
            output, problem = self.attempt(command)
            return problem is None

        assert poll(attempt, STEP_TIMEOUT_S), f"$ {command.text}\n{output}\n({problem})\n{self.last_logs()}"
        return output

    def attempt(self, command: Command) -> tuple[str, str | None]:
        """Returns the output, and what is wrong with it."""
        is_json = command.output is not None and command.output.is_json
        # Files, because a server that the command leaves behind would keep a pipe open.
        with tempfile.NamedTemporaryFile("r") as state, tempfile.TemporaryFile() as out, tempfile.TemporaryFile() as errors:
            script = f"trap 'env -0 >{state.name}' EXIT; {command.text}"
            popen = self.spawn(script, out.fileno(), (errors if is_json else out).fileno())
            try:
                code = popen.wait(COMMAND_TIMEOUT_S)
            except subprocess.TimeoutExpired:
                code = None
            out.seek(0)
            errors.seek(0)
            output, messages = out.read().decode(errors="replace"), errors.read().decode(errors="replace")
            if code != command.exit_code:
                return output + messages, "it does not end" if code is None else f"it exits with {code}"
            if code == 0:
                self.environment = dict(entry.split("=", 1) for entry in state.read().split("\0") if entry)
        return output, command.output.mismatch(output) if command.output else None

    def spawn(self, script: str, stdout: int, stderr: int) -> subprocess.Popen[bytes]:
        # With -a, variables reach the next command. `nsenter` has left the directory.
        bash = ["/bin/bash", "-aeuc", f'cd "$0"; {script}', self.environment["PWD"]]
        return subprocess.Popen(
            [*self.enter, *bash], env=self.environment, stdin=subprocess.DEVNULL, stdout=stdout, stderr=stderr, process_group=0
        )

    def start(self, command: Command, script: str, ready: Path | None = None) -> tuple[subprocess.Popen[bytes], str]:
        """Runs a command in another terminal, until the file `ready` exists and the output is as the page shows it."""
        log = self.home.with_name(f"{self.home.name}-{len(self.logs)}.log")
        self.logs.append(log)
        # Without a terminal, a member logs JSON and prints no login link.
        screen, device = os.openpty()
        tty.setraw(device)
        threading.Thread(target=copy_screen, args=[screen, log.open("wb", buffering=0)], daemon=True).start()
        popen = self.spawn(script, device, device)
        os.close(device)

        def problem() -> str | None:
            if ready and not ready.exists():
                return "it is not ready"
            return command.output.mismatch(log.read_text(errors="replace")) if command.output else None

        poll(lambda: popen.poll() or not problem(), STEP_TIMEOUT_S)
        assert not popen.poll() and not problem(), f"$ {command.text}\n{log.read_text()}\n({problem()})"
        return popen, log.read_text()

    def start_member(self, command: Command, match: re.Match[str]) -> str:
        named = re.search(r"--data-dir (\S+)", command.text)
        data = self.path(named[1] if named else "~/.local/share/lineside")
        if running := self.members.get(data):
            # The reader presses Ctrl-C, unless it has ended already.
            if running.poll() is None:
                os.kill(child_of(running), signal.SIGINT)
            assert running.wait(STEP_TIMEOUT_S) == 0, self.last_logs()
        script = f"{match[1]}exec {command.text[match.end(1) :].removesuffix(' &')}"
        self.members[data], output = self.start(command, script, data / "run/address")
        if command.text.endswith(" &"):
            self.jobs.append(self.members[data])
        return output

    def last_logs(self) -> str:
        return "\n".join(f"-- {log.name}\n{log.read_text()[-2000:]}" for log in self.logs)


def copy_screen(screen: int, log: BinaryIO) -> None:
    # Reading fails once the last program has closed the terminal.
    with log, open(screen, "rb", buffering=0) as source, contextlib.suppress(OSError):
        while text := source.read(4096):
            log.write(text)
