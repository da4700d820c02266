"""Podman, its containers, and the commands of the manual's page."""

import contextlib
import json
import os
import re
import subprocess
from pathlib import Path

from harness import ROOT, TIMEOUT_S, wait_until

PACKAGES = Path(os.environ["PACKAGES"])
SAMPLES = "/usr/share/lineside/samples"
SCRATCH = f"{SAMPLES}/images/scratch-00.png"
IMAGE_FILE = next(PACKAGES.glob("*.image.tar"))
VERSION = IMAGE_FILE.name.removeprefix("lineside-").rpartition("-")[0]
IMAGE = f"localhost/lineside:{VERSION}"
# The packages of 0.7.0's binary.
RELEASED = "0.7.0-released"
COMMAND_TIMEOUT_S = 300


def blocks(heading):
    """The commands below a heading of the page, by their blocks."""
    page = (ROOT / "docs/operations/containers.md").read_text()
    (section,) = [text for text in re.split(r"^#+ ", page, flags=re.M) if text.startswith(f"{heading}\n")]
    return re.findall(r"^```sh\n(.*?)^```$", section, re.M | re.S)


def released(commands):
    """The same commands for the release before."""
    return re.sub(rf"(lineside[-:]){re.escape(VERSION)}", rf"\g<1>{RELEASED}", commands)


def attempt(*command, **options):
    options.setdefault("input", "")
    return subprocess.run([str(word) for word in command], capture_output=True, text=True, timeout=COMMAND_TIMEOUT_S, **options)


def output(*command, **options):
    """What a command prints that has to succeed."""
    done = attempt(*command, **options)
    assert done.returncode == 0, f"{command}\n{done.stdout}\n{done.stderr}"
    return done.stdout


class Shell:
    """A reader's shell in a directory with the packages. It remembers exported variables."""

    def __init__(self, home):
        self.home = home
        for package in PACKAGES.rglob("lineside-*"):
            (home / package.name).symlink_to(package)
        (home / "exported").touch()

    def __call__(self, commands):
        script = f". ./exported\n{commands}\nstatus=$?; export -p >exported; declare -f >>exported; exit $status"
        return output("bash", "-euo", "pipefail", "-c", script, cwd=self.home)


class Container:
    """`host` enters the network of its machine: `podman exec` leaves a container on the host's network in the caller's."""

    def __init__(self, name, host=contextlib.nullcontext):
        self.name, self.host = name, host

    def inspect(self):
        return json.loads(output("podman", "container", "inspect", self.name))[0]

    def attempt(self, *arguments):
        with self.host():
            return attempt("podman", "exec", self.name, "lineside", *arguments)

    def lineside(self, *arguments):
        """The JSON of a command that has to succeed."""
        done = self.attempt(*arguments, "-o", "json")
        assert done.returncode == 0, done
        return json.loads(done.stdout)

    def is_healthy(self):
        return attempt("podman", "healthcheck", "run", self.name).returncode == 0

    def alive(self):
        """A probe: the ids of the members that it knows to be alive, by their names."""
        members = json.loads(self.attempt("members", "-o", "json").stdout or "{}").get("members", [])
        return {member["name"]: member["node"] for member in members if member["state"] == "alive"}

    def wait_until(self, probe):
        return wait_until(probe, self.logs, 3 * TIMEOUT_S)

    def wait_for_verdict(self):
        self.wait_until(lambda: "verdict: NOK\n" in self.attempt("infer", "surface-defects", SCRATCH).stdout)

    def logs(self, lines=30):
        done = attempt("podman", "logs", f"--tail={lines}", self.name)
        return done.stdout + done.stderr
