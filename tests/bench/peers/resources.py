"""A node that shares its cores and its memory, with default settings: `just bench resources`.

The script is that of latency.py, and ResNet-50 has 97 MiB of random weights. `VmHWM` counts them once for each of the three
sessions that map them, and `Pss` once.
"""

import argparse
import multiprocessing
import os
import statistics
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import latency_rounds as rounds
import numpy as np
import onnx
import small_pc as pc
from harness import ROOT, Member
from latency_scripts import run_tensor

PAIRS = 7
IMAGE = np.zeros((1, 3, 224, 224), np.float32)


@contextmanager
def serving(home: Path, binary: Path, models: dict[str, onnx.ModelProto]) -> Iterator[Member]:
    for name, model in models.items():
        pc.save(home / "models", name, model)
    with pc.SameGroupMember(home, models=home / "models", binary=binary) as member:
        member.wait_for_models(models)
        yield member


@contextmanager
def script(home: Path) -> Iterator[ProcessPoolExecutor]:
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as process:
        process.submit(rounds.start_script, partial(run_tensor, home / "models/resnet50", IMAGE)).result()
        yield process


def flood(home: Path, binary: Path) -> str:
    """A quick model beside one client's flood of a slow one: rejected of 72"""
    with serving(home, binary, {"slow": pc.multiplying(30), "quick": pc.multiplying(1)}) as member:
        return str(pc.beside_flood(member, "quick", timeout_s=2)[503])


def table(home: Path, binary: Path) -> str:
    """10,000 texts for TF-IDF: the peak of resident memory grows by"""
    with serving(home, binary, {"notes": pc.exported(pc.note_classifier())}) as member:
        before = pc.mebibytes(pc.process_id(member), "VmHWM")
        member.call("/v2/models/notes/predict", [[text] for text in pc.notes(10_000)])
        return f"{pc.mebibytes(pc.process_id(member), 'VmHWM') - before:.0f} MiB"


def loading(home: Path, binary: Path) -> str:
    """Loading ResNet-50: the peak of memory / a script's, by `VmHWM`; by `Pss` with child processes; `Pss` afterwards"""
    pc.save(home / "models", "resnet50", pc.resnet50())
    member = pc.SameGroupMember(home, models=home / "models", binary=binary).spawn()
    with pc.sampling(pc.process_id(member)) as samples, member:
        member.wait_for_models(["resnet50"])
        ours, peak = pc.mebibytes(pc.process_id(member), "VmHWM"), max(samples)
        afterwards = samples[-1]
    with script(home) as process:
        theirs = pc.mebibytes(process.submit(os.getpid).result(), "VmHWM")
    return f"{ours / theirs:.2f} ({ours:.0f} MiB); {peak / theirs:.2f} ({peak:.0f} MiB); {afterwards:.0f} MiB"


def idle(home: Path, binary: Path) -> str:
    """An idle gateway: private memory"""
    with Member(home, role="gateway", binary=binary) as member:
        # Until it has returned what its start took.
        time.sleep(12)
        return f"{pc.mebibytes(pc.process_id(member), 'RssAnon'):.0f} MiB"


def busy(home: Path, binary: Path) -> str:
    """ResNet-50 while other programs keep all cores busy: time / a script's"""
    with serving(home, binary, {"resnet50": pc.resnet50()}) as member, script(home) as process, pc.busy_cores():

        def call() -> None:
            assert pc.infer(member, "resnet50", IMAGE, "gpu_0/data_0").status == 200

        def pair(is_first: bool) -> float:
            sides = [lambda: rounds.median_ms(call), lambda: process.submit(rounds.script_ms).result()]
            ours, theirs = [side() for side in sides] if is_first else [side() for side in sides[::-1]][::-1]
            return ours / theirs

        ratios = [pair(count % 2 == 0) for count in range(PAIRS + 1)][1:]
        return f"{statistics.median(ratios):.2f} ({min(ratios):.2f}-{max(ratios):.2f})"


ROWS = {row.__name__: row for row in [flood, table, loading, idle, busy]}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, default=ROOT / "target/release/lineside")
    parser.add_argument("--rows", nargs="+", choices=ROWS, default=list(ROWS))
    arguments = parser.parse_args()
    for name in arguments.rows:
        with tempfile.TemporaryDirectory() as home:
            print(f"| {ROWS[name].__doc__} | {ROWS[name](Path(home), arguments.binary.resolve())} |", flush=True)


if __name__ == "__main__":
    main()
