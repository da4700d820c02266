"""The start and the memory of WebAssembly modules, for pipeline.py."""

import json
import re
import shutil
import subprocess
import time
from contextlib import closing
from pathlib import Path

from harness import ROOT, Member
from latency import Caller, Spread
from latency_cases import post

EXAMPLE = ROOT / "node/wasm/example"
MODULES = 20
BOXES = [[20 * at, 0, 20 * at + 10, 10] for at in range(8)]


def add_modules(models: Path) -> list[str]:
    """Copies of the example that share no hash, and their names. One more than are measured."""
    venv = subprocess.run([ROOT / "tests/python/venv", "wasm"], check=True, stdout=subprocess.PIPE, text=True).stdout.strip()
    models.mkdir(parents=True)
    built = models.parent / "example.wasm"
    flags = "-m ziglang cc --target=wasm32-freestanding -O2 -s -nostdlib -Wl,--no-entry".split()
    subprocess.run([ROOT / venv / "bin/python", *flags, EXAMPLE / "spacing.c", "-o", built], check=True)
    names = [f"rule-{at}" for at in range(1 + MODULES)]
    for name in names:
        custom_section = bytes([0, 1 + len(name), len(name)]) + name.encode()
        (models / f"{name}.wasm").write_bytes(built.read_bytes() + custom_section)
        shutil.copy(EXAMPLE / "model.toml", models / f"{name}.toml")
    return names


def resident_mb(pid: int) -> float:
    """Of a process and its descendants."""
    own = re.search(r"VmRSS:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())
    children = [int(child) for file in Path(f"/proc/{pid}/task").glob("*/children") for child in file.read_text().split()]
    return (int(own[1]) * 1024 / 1e6 if own else 0) + sum(map(resident_mb, children))


def first_response_ms(member: Member, model: str) -> float:
    body = json.dumps({"inputs": [{"name": "boxes", "datatype": "FP32", "shape": [len(BOXES), 4], "data": BOXES}]}).encode()
    with closing(Caller(member, post(f"/v2/models/{model}/infer", body, "Accept: */*"))) as call:
        start = time.perf_counter()
        response = call()
        took = time.perf_counter() - start
        assert json.loads(bytes(response))["outputs"][0]["data"] == [True]
    return 1000 * took


def measure(home: Path, binary: Path, library: Path | None) -> tuple[Spread, float]:
    """The time of a request that has to load its module, and the megabytes that each loaded module adds."""
    first, *others = add_modules(home / "models")
    member = Member(home, models=home / "models", binary=binary, settings={"LINESIDE__NODE__ON_DEMAND": "true"})
    member.arguments += ["--onnxruntime", library] if library else []
    with member:
        assert member.popen
        member.wait_for_models([first, *others])
        # It pays for what all share, such as the interpreter's code.
        first_response_ms(member, first)
        before = resident_mb(member.popen.pid)
        times = [first_response_ms(member, name) for name in others]
        return Spread.of(times), (resident_mb(member.popen.pid) - before) / MODULES
