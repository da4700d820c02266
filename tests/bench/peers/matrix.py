"""Every task through every interface, on a small and a large input: `just bench matrix`. Takes about six minutes.

One client calls `lineside up` with default settings. Each cell first gives the same result as the row's script, or as its
first interface. Then all cells of a row take turns in short rounds, and a cell's figure is the median of its rounds.

A row's HTTP cell is divided by a script with the same ONNX Runtime on all cores. Any other cell is divided by the best one
that carries the same encoding. A cell above 1.5 needs a cause in CAUSES, or the run fails.

The images are a synthetic photograph, and their model only averages its input, so that decoding and resizing are all the
work. The text classifier and the reranker are tiny, so that their cells show what an interface costs.
"""

import argparse
import os
import re
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import latency_rounds as rounds
import numpy as np
from harness import ROOT, Member, copy_models
from matrix_rows import MODELS, TASKS, Row, write_models
from matrix_ways import Interfaces, Way

RATIO_MAX = 1.5
PARTS = [*TASKS, "load", "status"]
# The first pattern that matches "row: way" names why that cell may exceed RATIO_MAX.
CAUSES = {
    ": Command": "a process starts and connects with TLS, and prints the result as indented JSON",
    ": Job": "the request is validated once more, and written to disk with its result",
    ": Python": "the time of httpx, and of Python's json for a data frame",
    ": gRPC": "the client's threads, and protobuf's copies on both sides",
    "^Tensor.*: HTTP": "the script has no transport, and its model takes less time than a transfer",
    "^Tensor.*: JSON$": "numbers as text have five times the bytes, and take 50 ns each to read and write",
    "^Tensor.*: Rust": "QUIC encrypts, on one thread at each end",
    "^Table.*: Rust": "the client parses the response",
    "^(Tensor|Table).*: (JSON-RPC|WebSocket)": "all JSON is validated before a call runs, and a WebSocket client masks it",
    "^BMP": "nothing is decoded, so the transfer counts, and that the filter reads all pixels and OpenCV's only some",
    "^First load": "the model is hashed, copied, tried in another process, and warmed up in each session",
}
LOAD_SCRIPT = """
import sys, numpy, onnxruntime
onnxruntime.set_default_logger_severity(3)
session = onnxruntime.InferenceSession(sys.argv[1])
spec = session.get_inputs()[0]
session.run(None, {spec.name: numpy.zeros([side if isinstance(side, int) else 1 for side in spec.shape], "f")})
"""


def medians(timers: dict[str, Callable[[], float]], repeats: int) -> dict[str, float]:
    """Measures forwards and backwards in turn, so that a drift of the machine favours none."""
    times: dict[str, list[float]] = {name: [] for name in timers}
    for repeat in range(repeats):
        for name in reversed(timers) if repeat % 2 else timers:
            times[name].append(timers[name]())
            rounds.wait_until_idle()
    return {name: statistics.median(values) for name, values in times.items()}


def check(row: Row, ways: Iterable[tuple[str, Way]], script: Callable[[], object] | None) -> None:
    expected = np.ravel(np.asarray(script())) if script else None
    for name, way in ways:
        numbers = np.ravel(row.numbers(way.read(way.call())))
        expected = numbers if expected is None else expected
        if numbers.shape != expected.shape or not np.allclose(numbers, expected, 0, row.tolerance):
            sys.exit(f"error: {row.name}: {name} gives {numbers[:4]}, and not {expected[:4]}")


def report(row: str, way: str, ms: float, reference: tuple[str, float] | None, beside_ms: float | None) -> bool:
    """Prints a cell, and returns whether it is within the limit or has a cause."""
    is_slow = reference is not None and ms / reference[1] > RATIO_MAX
    cause = next((cause for pattern, cause in CAUSES.items() if re.search(pattern, f"{row}: {way}")), "**unexplained**")
    ratio = f"{ms / reference[1]:.2f} of {reference[0]}" if reference else ""
    beside = f"{ms / beside_ms:.2f}" if beside_ms else ""
    print(f"| {row} | {way} | {ms:.2f} | {ratio} | {beside} | {cause if is_slow else ''} |", flush=True)
    return not is_slow or cause != "**unexplained**"


def measure(row: Row, builds: list[Interfaces], models: Path, repeats: int) -> bool:
    ways, *others = [row.ways(build) for build in builds]
    beside = others[0] if others else {}
    script = row.script(models) if row.script else None
    check(row, [*ways.items(), *beside.items()], script)
    timers: dict[str, Callable[[], float]] = {"Script": Way(script).ms} if script else {}
    for name, way in ways.items():
        timers |= {name: way.ms} | ({f"{name} beside": beside[name].ms} if beside else {})
    ms = medians(timers, repeats)
    references = {name: "Script" if name == "HTTP" else way.reference for name, way in ways.items()}
    outcomes = [
        report(row.name, name, ms[name], (other, ms[other]) if other in ms else None, ms.get(f"{name} beside"))
        for name, other in references.items()
    ]
    return all(outcomes)


def elapsed_ms(work: Callable[[], object]) -> float:
    start = time.perf_counter()
    work()
    return 1000 * (time.perf_counter() - start)


def measure_load(home: Path, model: str, binaries: list[Path], repeats: int) -> bool:
    """From the start of a process to its readiness for a model that it has never seen."""
    models = copy_models(home / f"only-{model}", [model])

    def load_ms(binary: Path) -> float:
        member = Member(Path(tempfile.mkdtemp(dir=home)), models=models, binary=binary)
        with ExitStack() as stack:
            return elapsed_ms(lambda: stack.enter_context(member).wait_for_models([model]))

    script = [sys.executable, "-c", LOAD_SCRIPT, str(models / model / "1/model.onnx")]
    timers: dict[str, Callable[[], float]] = {"Script": lambda: elapsed_ms(lambda: subprocess.run(script, check=True))}
    timers |= {name: partial(load_ms, binary) for name, binary in zip(["up", "beside"], binaries, strict=False)}
    ms = medians(timers, repeats)
    return report(f"First load, {model}", "up", ms["up"], ("Script", ms["Script"]), ms.get("beside"))


def measure_status(builds: list[Interfaces], repeats: int) -> bool:
    ms = medians({name: build.command("status").ms for name, build in zip(["own", "beside"], builds, strict=False)}, repeats)
    return report("Status", "Command", ms["own"], None, ms.get("beside"))


def measure_growth(rows: Iterable[Row], home: Path, start: Callable[[Path, ExitStack], Interfaces]) -> None:
    """Each request meets a new member, whose allocator has kept nothing of an earlier one."""
    for row in rows:
        for name in row.growing:
            with ExitStack() as stack:
                build = start(Path(tempfile.mkdtemp(dir=home)), stack)
                way, process = row.ways(build)[name], Path(f"/proc/{build.member.address['pid']}")
                (process / "clear_refs").write_text("5")
                before, begun = peak_mb(process), time.perf_counter()
                try:
                    way.call()
                    outcome = f"{peak_mb(process) - before:.0f} MB | {way.ms():.1f} ms"
                except (ValueError, ConnectionError) as error:
                    outcome = f"rejected | {1000 * (time.perf_counter() - begun):.1f} ms: {str(error)[:160]}"
                print(f"| {row.name} | {name} | {outcome} |", flush=True)


def peak_mb(process: Path) -> float:
    return int(re.findall(r"VmHWM:\s*(\d+)", (process / "status").read_text())[0]) / 1000


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--lineside", type=Path, default=ROOT / "target/release/lineside", help="an optimised build")
    parser.add_argument("--bench", type=Path, default=ROOT / "target/release/lineside-bench", help="it has the Rust client")
    parser.add_argument("--beside", type=Path, help="another build, by whose time each cell is divided too")
    parser.add_argument("--only", choices=PARTS, action="append", help="can be given several times")
    parser.add_argument("--rounds", type=int, default=3, help="rounds of each cell")
    parser.add_argument("--growth", action="store_true", help="time and peak memory at ten times the large input, instead")
    return parser.parse_args()


def main() -> None:
    arguments = parse_arguments()
    parts, repeats = arguments.only or PARTS, arguments.rounds
    binaries = [binary.resolve() for binary in [arguments.lineside, arguments.beside] if binary]
    # A member runs in a session of its own, so only leaving its `with` block stops it.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    # Lineside sets this itself, and does without huge pages if it finds it set.
    os.environ.pop("ORT_DISABLE_TELEMETRY", None)
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        home = Path(directory)
        write_models(home / "models")

        def start(place: Path, stack: ExitStack, binary: Path = binaries[0]) -> Interfaces:
            place.mkdir(exist_ok=True)
            # Validation results are kept there, which spares later members their time.
            settings = {"LINESIDE__NODE__MODEL_CACHE": str(home / f"cache-{binaries.index(binary)}")}
            member = stack.enter_context(Member(place, models=home / "models", binary=binary, settings=settings))
            member.wait_for_models(MODELS)
            return Interfaces(member, arguments.bench, stack)

        if arguments.growth:
            print("| Input | Way | Growth of the peak of memory | Time |\n" + "|---" * 4 + "|")
            pairs = [rows for task in parts if task in TASKS for rows in TASKS[task][1]]
            return measure_growth((row for rows in pairs for row in rows()), home, start)
        builds = [start(home / f"build-{at}", stack, binary) for at, binary in enumerate(binaries)]
        print("| Input | Way | ms | Ratio | / other build's | Cause |\n" + "|---" * 6 + "|")
        outcomes = [measure(row, builds, home / "models", repeats) for task in parts if task in TASKS for row in TASKS[task][0]()]
        outcomes += [measure_status(builds, repeats) for _ in {"status"} & {*parts}]
        outcomes += [measure_load(home, model, binaries, repeats) for model in ["mlp", "resnet50"] if "load" in parts]
    sys.exit(None if all(outcomes) else f"error: a cell takes more than {RATIO_MAX} times its reference, without a cause")


if __name__ == "__main__":
    main()
