"""A folder is edited at random, and `apply` is killed at random moments."""

import collections
import contextlib
import random
import re
import shutil
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from folders import RESULTS, Folder, result
from harness import BINARY, Cluster, random_seed
from harness.member import environment

MODELS = ["m0", "m1", "m2", "m3"]


class Plant:
    """A folder, and what a cluster must do once it is applied."""

    def __init__(self, folder, rng):
        self.folder, self.rng, self.edits = folder, rng, 0
        self.models, self.settings, self.keys, self.ended_keys = {}, {}, {}, []

    def edit(self):
        self.edits += 1
        self.rng.choice([self.set_model] * 3 + [self.remove_model, self.set_setting, self.add_key, self.end_key])()

    def set_model(self):
        name, operator = self.rng.choice(MODELS), self.rng.choice(list(RESULTS))
        versions = [int(path.name) for path in self.folder.path.glob(f"models/{name}/*")]
        self.folder.model(name, operator, str(self.edits), max(versions, default=1) + self.rng.randrange(2))
        self.models[name] = RESULTS[operator]

    def remove_model(self):
        if self.models.pop(name := self.rng.choice(MODELS), None):
            shutil.rmtree(self.folder.path / "models" / name)

    def set_setting(self):
        key = self.rng.choice(["gateway.deadline", "jobs.run_max"])
        if self.settings.pop(key, None) is None or self.rng.randrange(3):
            self.settings[key] = f"{self.rng.randrange(41, 59)}s"
        self.folder.write("settings.toml", "".join(f'{key} = "{value}"\n' for key, value in self.settings.items()))

    def add_key(self):
        self.keys[f"key-{self.edits}"] = self.folder.key(f"key-{self.edits}")

    def end_key(self):
        if self.keys:
            name = self.rng.choice(sorted(self.keys))
            tables = re.split(r"(?=\[\[keys\]\])", (self.folder.path / "clients.toml").read_text())
            edited = self.rng.choice(["", "{}revoked = true\n"])
            self.folder.write("clients.toml", "".join(edited.format(it) if f'"{name}"' in it else it for it in tables))
            self.ended_keys.append(self.keys.pop(name))

    def is_served_by(self, gateway):
        pushed = gateway.data_dir / "settings.toml"
        # After ten invalid keys, an address gets 429.
        return (
            all(result(gateway, name) == self.models.get(name, 404) for name in MODELS)
            and all(result(gateway, "untouched", key) == 8 for key in self.keys.values())
            and all(result(gateway, "untouched", key) in (401, 429) for key in self.ended_keys)
            and sorted(re.findall(r'"(\d+s)"', pushed.read_text() if pushed.exists() else "")) == sorted(self.settings.values())
        )


@contextlib.contextmanager
def no_request_fails(gateway, key):
    results, stop = collections.Counter(), threading.Event()

    def load():
        while not stop.wait(0.02):
            results[result(gateway, "untouched", key)] += 1

    with ThreadPoolExecutor(1) as threads:
        client = threads.submit(load)
        try:
            yield
        finally:
            stop.set()
        client.result()
    assert list(results) == [8], results


@pytest.mark.parametrize("rounds", [4, pytest.param(40, marks=pytest.mark.full)])
def test_a_further_run_finishes_a_killed_one(tmp_path, rounds):
    rng = random.Random(random_seed())
    with Cluster(tmp_path, []) as cluster:
        cluster.models.mkdir()
        press, gate = cluster.add("press"), cluster.add("gate", "gateway")
        folder = Folder(tmp_path / "plant", press)
        folder.model("untouched", "Add")
        key, plant = folder.key("line"), Plant(folder, rng)
        folder.apply()
        cluster.wait_until(lambda: result(gate, "untouched", key) == 8)
        command, longest = [str(BINARY), "apply", str(folder.path), "--prune", "--data-dir", str(press.data_dir)], 1.0
        with no_request_fails(gate, key):
            for _ in range(rounds):
                for _ in range(rng.randint(1, 2)):
                    for _ in range(rng.randint(1, 4)):
                        plant.edit()
                    with contextlib.suppress(subprocess.TimeoutExpired):
                        done = subprocess.run(command, env=environment(None), capture_output=True, timeout=rng.random() * longest)
                        assert done.returncode == 0, done.stderr
                start = time.monotonic()
                folder.apply("--prune")
                longest = min((longest + time.monotonic() - start) / 2, 5)
                cluster.wait_until(lambda: plant.is_served_by(press) and plant.is_served_by(gate))
