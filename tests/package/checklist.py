"""Follows the manual's checklist for production to the letter, on machines with systemd."""

import contextlib
import itertools
import shlex
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from harness import ROOT, poll
from machine import ip

sys.path.append(str(ROOT / "tests/manual"))
from steps import Command, Directive, File, completed, parse

PAGE = ROOT / "docs/operations/production.md"
ADDRESSES = {"press": 7, "weld": 8, "hq": 10}
MEMBERS = ["press", "weld"]
CAMERA = "10.0.0.20"
# Where `Machine.copy` puts a package.
HOME = "/tmp"
# A push restarts both members, one after the other, and one of them may be emulated.
STEP_TIMEOUT_S = 600
# QEMU's guest agent logs each of its calls.
JOURNAL = "journalctl --no-pager | grep -v qemu-ga | tail -n 40"


class Camera(BaseHTTPRequestHandler):
    """Shows another good part in each snapshot."""

    images = itertools.cycle(sorted((ROOT / "models/samples/surface-defects").glob("ok-*.png")))

    def do_GET(self):
        image = next(self.images).read_bytes()
        self.send_response(200)
        self.send_header("Content-Type", "image/png")
        self.send_header("Content-Length", str(len(image)))
        self.end_headers()
        self.wfile.write(image)

    def log_message(self, *_):
        pass


@contextlib.contextmanager
def camera(switch):
    ip("address", "add", f"{CAMERA}/24", "dev", switch)
    with ThreadingHTTPServer((CAMERA, 80), Camera) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()


def run(machine, command, text):
    """Repeats a command until it ends and prints as the page shows it, and returns its output."""
    # Without this process's settings and proxies.
    script = f"cd {HOME} && env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME={HOME} bash -ec {shlex.quote(text)}"
    done, problem = None, None

    def attempt():
        nonlocal done, problem
        done = machine.told(script)
        if done.returncode != command.exit_code:
            problem = f"it exits with {done.returncode}"
        else:
            problem = command.output.mismatch(done.stdout) if command.output else None
        return problem is None

    print(f"\n{machine.name}$ {text}", flush=True)
    is_done = poll(attempt, STEP_TIMEOUT_S)
    assert done is not None
    print(done.stdout, done.stderr, sep="", end="", flush=True)
    assert is_done, f"{machine.name}$ {text}\n({problem})\n{machine.told(JOURNAL).stdout}"
    return done.stdout


def follow(page, machines):
    """Returns the output of each command."""
    outputs, unsaved = [], []
    for step in parse(page):
        match step:
            case File():
                unsaved.append(step)
            case Command(prompt, text):
                for name in MEMBERS if prompt == "both" else [prompt]:
                    for file in unsaved:
                        machines[name].write(file.path if file.path.startswith("/") else f"{HOME}/{file.path}", file.text)
                    outputs.append(run(machines[name], step, completed(text, outputs)))
                unsaved.clear()
            case Directive("copy", argument):
                source, target, *names = argument.split()
                for name in names:
                    machines[target].write(f"{HOME}/{name}", machines[source].run(f"cat {HOME}/{name}"))
            case Directive("plug" | "unplug" as action, name):
                machines[name].plug(action == "plug")
            case Directive("needs", packages):
                # The suite's script has installed them, since there is no network here.
                subprocess.run(["dpkg-query", "--show", *packages.split()], check=True)
            case _:
                raise AssertionError(f"nothing follows {step}")
    return outputs
