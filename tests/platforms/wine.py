"""Windows programs under Wine, as tests/platforms/run has built them."""

import json
import os
import shutil
import subprocess
from pathlib import Path

from harness import ROOT, TIMEOUT_S, Process

BUILD = ROOT / "target/windows"
# Debian's launchers in /usr/bin would ask for 32-bit Wine.
WINE, WINESERVER = "/usr/lib/wine/wine64", "/usr/lib/wine/wineserver"


def windows_path(path):
    return "Z:" + str(path).replace("/", "\\")


def built(package, kind, name):
    """The executable of an example, or of a library's or an integration test's tests."""
    messages = map(json.loads, (BUILD / "messages.jsonl").read_text().splitlines())
    (program,) = [
        message["executable"]
        for message in messages
        if message.get("executable")
        and Path(message["manifest_path"]).parent == ROOT / package
        and (message["target"]["kind"], message["target"]["name"]) == ([kind], name)
    ]
    return program


def example(name):
    return built("client", "example", name)


class Wine:
    """A Wine prefix and its server. Leaving the context ends all its programs."""

    def __init__(self, prefix):
        self.prefix = prefix
        self.environment = os.environ | {
            "WINEPREFIX": str(prefix),
            "WINEDEBUG": "-all",
            # Wine decodes arguments and file names by the locale.
            "LC_ALL": "C.UTF-8",
            # No offer to download .NET or a browser, and no debugger that would keep a crashed program alive.
            "WINEDLLOVERRIDES": "mscoree,mshtml,winemenubuilder.exe,winedbg.exe=",
            # As .cargo/config.toml sets them.
            "PROPTEST_RNG_SEED": os.environ.get("PROPTEST_RNG_SEED", "1"),
            "PROPTEST_DISABLE_FAILURE_PERSISTENCE": "1",
        }
        for display in ("DISPLAY", "WAYLAND_DISPLAY"):
            self.environment.pop(display, None)

    def __enter__(self):
        # The server and Wine's services inherit the output of whatever starts them, and would keep a test's pipe open.
        with (self.prefix / "boot.log").open("w") as log:
            try:
                for command in ([WINESERVER, "--persistent"], [WINE, "wineboot", "--init"]):
                    subprocess.run(command, env=self.environment, stdout=log, stderr=log, check=True, timeout=10 * TIMEOUT_S)
                library = self.prefix / "drive_c/windows/system32/bcryptprimitives.dll"
                if not library.exists():
                    shutil.copy(BUILD / library.name, library)
            except BaseException:
                self.__exit__()
                raise
        return self

    def __exit__(self, *_):
        subprocess.run([WINESERVER, "--kill"], env=self.environment, timeout=TIMEOUT_S)
        # A prefix has hundreds of megabytes, and pytest keeps the last three.
        shutil.rmtree(self.prefix / "drive_c", ignore_errors=True)

    def run(self, *command, timeout=3 * TIMEOUT_S):
        """Runs a program, which may fail."""
        return subprocess.run(
            [WINE, *command], env=self.environment, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=timeout
        )

    def output(self, *command, **options):
        """Runs a program that must succeed, and returns its output."""
        done = self.run(*command, **options)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def popen(self, *command):
        return subprocess.Popen([WINE, *command], env=self.environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)


class Program(Process):
    """A Windows program that runs until it is killed. It is ready once it has printed a line."""

    def __init__(self, wine, log_file, *command):
        super().__init__(log_file)
        self.wine, self.command = wine, command

    def command_line(self):
        return [WINE, *self.command]

    def environment(self):
        return self.wine.environment

    def is_ready(self):
        return self.lines()

    def close(self):
        self.kill()

    def lines(self):
        """The complete lines of its output."""
        return self.log_file.read_text().split("\n")[:-1]
