"""One caller of `lineside up` against a script on all cores: `just bench latency`. Takes under three minutes.

The script has the same ONNX Runtime with its default options, and Lineside's time includes the HTTP transfer. For texts, the
script pads to the longest and runs all at once, so the ratio depends on the range of their lengths. The image is synthetic,
with 2448 x 2048 pixels, and the script decodes the same bytes from memory with OpenCV.
"""

import argparse
import json
import multiprocessing
import os
import re
import signal
import socket
import statistics
import sys
import tempfile
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import asdict, dataclass
from importlib.metadata import version
from pathlib import Path

import latency_rounds as rounds
from harness import ROOT, TIMEOUT_S, Member, run
from latency_cases import CASES, Case, add_model, openvino_cases, tensor_request

# The most that `lineside ping` sends. They take several runs of ResNet-50.
PINGS = 10_000
PING_CALLERS = [0, 1, 4]
PARTS = [*CASES, "openvino", "null", "ping"]
# Far above the largest response here, which has 140 KB.
RESPONSE_BYTES_MAX = 1 << 20
METHOD = """
Both sides gave the same results. Each resizes images with its default bilinear filter: Lineside's averages all pixels, as
Pillow's does, and OpenCV's reads four per output pixel. "Same filter" gives Lineside OpenCV's: `filter = "linear"`.
"""


@dataclass(frozen=True)
class Spread:
    median: float
    min: float
    max: float

    @classmethod
    def of(cls, values: list[float]) -> "Spread":
        return cls(statistics.median(values), min(values), max(values))

    def __str__(self) -> str:
        return f"{self.median:.2f} ({self.min:.2f}-{self.max:.2f})"


@dataclass(frozen=True)
class Row:
    """Lineside's time relative to a peer's. tests/bench/src/latency.rs reads these fields."""

    case: str
    peer: str
    time: Spread
    lineside_ms: float
    peer_ms: float
    target: float | None

    def __str__(self) -> str:
        verdict = "|"
        if self.target is not None:
            verdict = f"<= {self.target} | {'met' if self.time.median <= self.target else '**missed**'}"
        return f"| {self.case} | {self.peer} | {self.time} | {self.lineside_ms:.1f} | {self.peer_ms:.1f} | {verdict} |"


class Caller:
    """Sends one prepared request over a keep-alive connection. It shares the cores, so it copies and parses next to nothing."""

    def __init__(self, member: Member, request: bytes) -> None:
        self.connection = socket.create_connection(("127.0.0.1", int(member.http.rpartition(":")[2])), TIMEOUT_S)
        self.connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)
        self.request, self.buffer = request, memoryview(bytearray(RESPONSE_BYTES_MAX))

    def __call__(self) -> memoryview:
        self.connection.sendall(self.request)
        return self.response()

    def response(self) -> memoryview:
        """Returns the response's body, which the next one overwrites."""
        received = self.receive(0)
        while not (head := re.match(rb"(?s).*?\r\n\r\n", self.buffer[:received])):
            received = self.receive(received)
        length = re.search(rb"(?i)\ncontent-length: *(\d+)", head[0])
        assert length and head[0].startswith(b"HTTP/1.1 200"), bytes(self.buffer[:received])
        while received < head.end() + int(length[1]):
            received = self.receive(received)
        return self.buffer[head.end() : received]

    def receive(self, received: int) -> int:
        count = self.connection.recv_into(self.buffer[received:])
        assert count, "the response ended early"
        return received + count

    def close(self) -> None:
        self.connection.close()


def compare(member: Member, case: Case, pairs: int) -> Row | None:
    """Checks that both sides give the same result, which also warms them up, and times them."""
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as script:
        expected = script.submit(rounds.start_script, case.script).result()
        with closing(Caller(member, case.request)) as call:
            difference = case.difference(bytes(call()), expected)
            if not difference <= case.difference_max:
                sys.exit(f"error: {case.name}: Lineside and {case.peer} differ by {difference:.2g}, above {case.difference_max}")
            if not case.is_timed:
                return None
            times = alternate(lambda: rounds.median_ms(call), lambda: script.submit(rounds.script_ms).result(), pairs)
    return row(case.name, case.peer, times, case.target)


def null_pair(member: Member, pairs: int) -> Row:
    """What noise alone makes of a ratio."""
    with closing(Caller(member, tensor_request())) as call:
        return row("ResNet-50", "itself", alternate(lambda: rounds.median_ms(call), lambda: rounds.median_ms(call), pairs), None)


def alternate(first: Callable[[], float], second: Callable[[], float], pairs: int) -> list[tuple[float, float]]:
    """Measures in the order A B B A, so that a drift of the machine favours neither."""
    return [(first(), second()) if pair % 2 == 0 else (second(), first())[::-1] for pair in range(pairs)]


def row(case: str, peer: str, times: list[tuple[float, float]], target: float | None) -> Row:
    lineside_ms, peer_ms = (statistics.median(side) for side in zip(*times, strict=True))
    return Row(case, peer, Spread.of([ours / theirs for ours, theirs in times]), lineside_ms, peer_ms, target)


@contextmanager
def load(member: Member, callers: int) -> Iterator[None]:
    """Callers of ResNet-50 in a closed loop."""
    done, request = threading.Event(), tensor_request()

    def repeat() -> None:
        with closing(Caller(member, request)) as call:
            while not done.is_set():
                call()

    with ThreadPoolExecutor(max(callers, 1)) as threads:
        loops = [threads.submit(repeat) for _ in range(callers)]
        try:
            yield
        finally:
            done.set()
    for loop in loops:
        loop.result()


def ping_p99_ms(member: Member, repeats: int) -> dict[int, Spread]:
    """By the number of callers, which take turns."""
    measured: dict[int, list[float]] = {callers: [] for callers in PING_CALLERS}
    for callers in PING_CALLERS * repeats:
        with load(member, callers):
            measured[callers].append(member.command("ping", "--count", str(PINGS))[0]["p99_us"] / 1000)
    return {callers: Spread.of(values) for callers, values in measured.items()}


@contextmanager
def serve(home: Path, models: set[str], binary: Path, library: Path | None) -> Iterator[Member]:
    """`lineside up` with default settings and the script's version of ONNX Runtime."""
    for model in models:
        add_model(home / "models", model)
    member = Member(home, models=home / "models", binary=binary)
    flags: list[str | Path] = ["--onnxruntime", library] if library else []
    member.arguments += flags
    ours, theirs = member.command("runtime", "show", *flags)["version"], version("onnxruntime")
    if ours != theirs:
        sys.exit(f"error: Lineside has ONNX Runtime {ours} and the script {theirs}: change latency-requirements.txt")
    print(f"{len(os.sched_getaffinity(0))} cores, ONNX Runtime {ours}, OpenVINO {version('openvino')}", end=", ")
    print(f"OpenCV {version('opencv-python-headless')}\n", flush=True)
    with member:
        member.wait_for_models(models)
        yield member


def measure(member: Member, cases: list[Case], with_null_pair: bool, pairs: int) -> Iterator[Row]:
    yield from filter(None, (compare(member, case, pairs) for case in cases))
    if with_null_pair:
        yield null_pair(member, pairs)


def measure_openvino(home: Path, binary: Path, pairs: int) -> Iterator[Row]:
    """On a member of its own, because a process loads only one build of ONNX Runtime."""
    settings = {"LINESIDE_CACHE": str(home / "cache")}
    run("runtime", "install", "--provider", "openvino", binary=binary, settings=settings).check_returncode()
    cases = list(openvino_cases(home / "models"))
    for case in cases:
        add_model(home / "models", case.model)
    with Member(home, models=home / "models", binary=binary, settings=settings) as member:
        member.wait_for_models(case.model for case in cases)
        yield from measure(member, cases, False, pairs)


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--lineside", type=Path, default=ROOT / "target/release/lineside", help="an optimised build")
    parser.add_argument("--onnxruntime", type=Path, help="the library for Lineside; by default it is searched for")
    parser.add_argument("--only", choices=PARTS, action="append", help="can be given several times")
    parser.add_argument("--pairs", type=int, default=5, help="pairs of rounds per case")
    parser.add_argument("--json", type=Path, help="write the figures to this file")
    arguments = parser.parse_args()
    if arguments.pairs < 1:
        parser.error("--pairs must be at least 1")
    if not arguments.lineside.is_file():
        parser.error(f"{arguments.lineside} is missing: build it with `cargo build --release -p lineside`")
    return arguments


def main() -> None:
    arguments = parse_arguments()
    parts = arguments.only or PARTS
    # The member runs in a session of its own, so only leaving its `with` block stops it.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    # Lineside sets this itself, and does without huge pages if it finds it set.
    os.environ.pop("ORT_DISABLE_TELEMETRY", None)
    with tempfile.TemporaryDirectory() as directory:
        home = Path(directory)
        cases = [case for name, make in CASES.items() if name in parts for case in make(home / "models")]
        models = {"resnet50", *(case.model for case in cases)}
        with serve(home, models, arguments.lineside.resolve(), arguments.onnxruntime) as member:
            print("| one caller | peer | Lineside's time / peer's | Lineside, ms | peer, ms | target | |\n" + "|---" * 7 + "|")
            rows = []
            for measured in measure(member, cases, "null" in parts, arguments.pairs):
                print(measured, flush=True)
                rows.append(asdict(measured))
            pings = ping_p99_ms(member, arguments.pairs) if "ping" in parts else {}
        if "openvino" in parts:
            for measured in measure_openvino(home / "openvino", arguments.lineside.resolve(), arguments.pairs):
                print(measured, flush=True)
                rows.append(asdict(measured))
    print(METHOD)
    for callers, p99 in pings.items():
        print(f"p99 of `lineside ping`, callers of ResNet-50: {callers}: {p99} ms")
    if arguments.json:
        pinged = [{"callers": callers, "p99_ms": asdict(p99)} for callers, p99 in pings.items()]
        arguments.json.write_text(json.dumps({"rows": rows, "pings": pinged}, indent=2))


if __name__ == "__main__":
    main()
