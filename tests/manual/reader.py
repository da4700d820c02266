"""Follows pages step by step, and prints each command with its output."""

import contextlib
import os
import re
import shutil
import subprocess
import tempfile
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path

from harness import ROOT
from harness.lan import Lan
from harness.patient import patient_settings
from harness.virtual_ip import Keepalived
from hub import mirror
from steps import DEFAULT_MACHINE, Command, Directive, File, Step, completed, parse
from terminal import Terminal

SCREENSHOTS = ROOT / "target/manual"


def steps_of(page: Path) -> list[Step]:
    """Includes those of the pages that it continues."""
    steps: list[Step] = []
    for step in parse(page.read_text()):
        steps += steps_of(page.parent / step.argument) if isinstance(step, Directive) and step.name == "continues" else [step]
    return steps


def settings_for(steps: Sequence[Step]) -> dict[str, str]:
    """The patient settings that the page's files do not set. A page that loses a member keeps the product's timeouts."""
    detecting = any(isinstance(step, Directive) and step.name == "unplug" for step in steps)
    detecting |= any(isinstance(step, Command) and step.text.startswith("kill -9") for step in steps)
    return patient_settings((step.text for step in steps if isinstance(step, File)), detecting=detecting)


class Reader:
    def __init__(self, directory: Path, lan: Lan, environment: dict[str, str], furnish: Callable[[Terminal], None]) -> None:
        self.directory, self.lan, self.environment, self.furnish = directory, lan, environment, furnish
        self.terminals: dict[str, Terminal] = {}
        self.outputs: list[str] = []

    def terminal(self, machine: str) -> Terminal:
        if machine not in self.terminals:
            (home := self.directory / machine).mkdir()
            self.terminals[machine] = Terminal(self.lan.add(machine), home, self.environment)
            self.furnish(self.terminals[machine])
        return self.terminals[machine]

    def follow(self, steps: Sequence[Step]) -> None:
        self.environment |= settings_for(steps)
        unsaved: list[File] = []
        for step in steps:
            match step:
                case File():
                    unsaved.append(step)
                case Command(machine, text):
                    while unsaved:
                        self.terminal(machine).save(unsaved.pop(0))
                    print(f"\n{machine}$ {text}", flush=True)
                    output = self.terminal(machine).run(replace(step, text=completed(text, self.outputs)))
                    self.outputs.append(output)
                    print(output, end="", flush=True)
                case Directive("needs", packages):
                    subprocess.run([ROOT / "tests/scripts/debian", *packages.split()], check=True)
                case Directive("plug" | "unplug" as action, machine):
                    self.lan.plug(machine, action == "plug")
                case Directive("copy", argument):
                    source, target, *files = argument.split()
                    for file in files:
                        shutil.copy(self.terminal(source).path(file), self.terminal(target).path(file))
                case Directive("keepalived", machines):
                    for machine in machines.split():
                        configuration = self.terminal(machine).path("keepalived.conf").read_text()
                        self.lan.cleanup.enter_context(Keepalived(self.lan, machine, self.directory, configuration))
                case Directive("screenshot", argument):
                    self.screenshot(*argument.split(maxsplit=2))

    def screenshot(self, file: str, view: str, text: str) -> None:
        """Opens the latest login link, and goes to a view of the web UI."""
        link = re.findall(r"https?://\S+#(?:code|login)=\S+", "\n".join(self.outputs))[-1]
        SCREENSHOTS.mkdir(parents=True, exist_ok=True)
        # Chromium gets the machine's network, and nothing else of it.
        enter = [*self.terminal(DEFAULT_MACHINE).enter[:2], "--net"]
        with tempfile.TemporaryDirectory() as home:
            self.import_ca(Path(home))
            command = [*enter, "node", str(ROOT / "tests/page/view.js"), link, view, text, str(SCREENSHOTS / file)]
            subprocess.run(command, env=os.environ | {"HOME": home}, check=True)

    def import_ca(self, home: Path) -> None:
        """Makes a Chromium with this home directory trust the cluster's CA, as its certificate settings would."""
        subprocess.run([ROOT / "tests/scripts/debian", "libnss3-tools"], check=True)
        certificate = self.terminal(DEFAULT_MACHINE).run(Command(DEFAULT_MACHINE, "lineside certs ca 2>/dev/null"))
        (database := home / ".pki/nssdb").mkdir(parents=True)
        certutil = ["certutil", "-d", f"sql:{database}"]
        subprocess.run([*certutil, "-N", "--empty-password"], check=True)
        subprocess.run([*certutil, "-A", "-a", "-n", "lineside", "-t", "C,,"], input=certificate, text=True, check=True)


@contextlib.contextmanager
def reader(path: str, furnish: Callable[[Terminal], None], **environment: str) -> Iterator[Reader]:
    """`path` comes first on each machine's PATH, and `furnish` fills its home directory."""
    with contextlib.ExitStack() as cleanup:
        directory = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
        lan = Lan(directory, cleanup)
        environment |= {
            "PATH": f"{path}:/usr/local/bin:/usr/bin:/bin:/usr/sbin",
            "HF_ENDPOINT": cleanup.enter_context(mirror(cleanup.enter_context(lan.listen()))),
            "PIP_NO_INDEX": "1",
            # The free space of the machine that runs the tests must not matter.
            "LINESIDE__JOBS__DISK_FREE_PERCENT": "0",
        }
        yield Reader(directory, lan, environment, furnish)
