"""One member, whose requests come by folders and brokers."""

import contextlib
import json
import pathlib
import shutil
import signal
import sqlite3
import struct
import subprocess
import sys
import time

ROOT = pathlib.Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "tests/compat"))

from floor import BINARY, free_port, get, surroundings  # noqa: E402  # Found by the path above.

PATIENCE_S = 40


class Member:
    """One with these `[[brokers]]`. It can be killed, and started again with what is on its disk."""

    def __init__(self, home, brokers, name="press"):
        self.home = pathlib.Path(home)
        for model in ["add", "color"]:
            shutil.copytree(ROOT / "models/repository" / model, self.home / "models" / model)
        self.http = free_port()
        settings = [
            f'[member]\nname = "{name}"\nlisten = "127.0.0.1:{free_port()}"\nmdns = false\ndata_dir = "{self.home}/data"',
            f'[node]\nmodels = "{self.home}/models"\nsessions = 2',
            # The disk of the machine that tests is not the subject.
            f'[gateway]\nhttp = "127.0.0.1:{self.http}"\n[jobs]\ndisk_free_percent = 0',
            *(table(broker) for broker in brokers),
        ]
        self.settings = self.home / "line.toml"
        self.settings.write_text("\n".join(settings))
        self.start()

    def start(self):
        with open(self.home / "press.log", "a") as log:
            self.process = subprocess.Popen(
                [BINARY, "up", "--config", self.settings],
                stdout=log, stderr=subprocess.STDOUT, env=surroundings(), start_new_session=True,
            )  # fmt: skip
        try:
            self.until(lambda: get(self.http, "/v2/health/ready") is not None)
        except BaseException:
            self.close()
            raise

    def kill(self):
        self.process.send_signal(signal.SIGKILL)
        self.process.wait()

    def close(self):
        if self.process.poll() is None:
            self.process.send_signal(signal.SIGTERM)
            try:
                self.process.wait(timeout=PATIENCE_S)
            except subprocess.TimeoutExpired:
                self.kill()

    def command(self, *arguments):
        command = [BINARY, *arguments, "--data-dir", self.home / "data", "-o", "json"]
        done = subprocess.run(command, capture_output=True, text=True, env=surroundings(), timeout=PATIENCE_S)
        return json.loads(done.stdout)

    def jobs(self):
        """All jobs, and how it stands with the brokers."""
        return self.command("jobs", "--limit", "1000")

    def stored(self):
        """How many jobs there are: a list ends at 1,000."""
        with contextlib.closing(sqlite3.connect(f"file:{self.home}/data/jobs/jobs.db?mode=ro", uri=True)) as jobs:
            return jobs.execute("SELECT count(*) FROM jobs").fetchone()[0]

    def broker(self, name):
        return next(broker for broker in self.jobs()["brokers"] if broker["name"] == name)

    def until(self, state, patience=PATIENCE_S):
        """Waits for a state, and gives it."""
        deadline = time.monotonic() + patience
        while not (found := state()):
            assert self.process.poll() is None, self.log()
            assert time.monotonic() < deadline, self.log()
            time.sleep(0.05)
        return found

    def log(self):
        return (self.home / "press.log").read_text()[-8000:]


def table(settings):
    """A `[[brokers]]` of the settings file."""
    return "\n".join(["[[brokers]]", *(f"{name} = {json.dumps(value)}" for name, value in settings.items())])


def add(a, b, **more):
    """A request for the sum of two numbers."""
    inputs = [{"name": name, "datatype": "FP32", "shape": [1], "data": [value]} for name, value in [("a", a), ("b", b)]]
    return json.dumps({"inputs": inputs, **more})


def sum_of(answer):
    """What a request for a sum was answered."""
    return json.loads(answer)["outputs"][0]["data"][0]


def picture(red, green, blue):
    """A picture in one colour, as a BMP file."""
    pixels = bytes([blue, green, red]) * 32 * 32
    head = struct.pack("<2sIHHI", b"BM", 54 + len(pixels), 0, 0, 54)
    return head + struct.pack("<IiiHHIIiiII", 40, 32, 32, 1, 24, 0, len(pixels), 0, 0, 0, 0) + pixels
