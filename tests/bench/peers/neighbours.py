"""A part's time beside embeddings and generations: `just bench station --only neighbours`. Takes about five minutes.

A taught model inspects parts, with pauses of 50 to 150 ms. Two indexing clients send 100 texts at a time to MiniLM, and four
clients generate with SmolLM2. The run fails if a request does.
"""

import argparse
import contextlib
import itertools
import math
import random
import shutil
import statistics
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import assemblies
from harness import ROOT, Member, copy_models, run

# Kept, so that a baseline binary serves the same model.
TAUGHT = ROOT / "target/neighbours-models/taught"
NEIGHBOURS = ["sentences", "smollm2"]
WORDS = "the press line stops when a tray with bent pins or a missing screw passes under the second camera".split()
TEXTS, TOKENS = 100, 64
WARM_UP_PARTS, WARM_UP_S = 5, 1.0
# Between two parts. Random, so that parts meet every phase of a neighbour's work.
PAUSE_S = (0.05, 0.15)
THROUGHPUT_S = 3.0
# After its last part, a node expects the next one for so long, and other work takes shorter steps.
EXPECTED_FOR_S = 5.0

# Sends one request, which must succeed, and returns its texts or tokens.
Client = Callable[[Member, random.Random], int]


def sentence(chance: random.Random) -> str:
    return " ".join(chance.choices(WORDS, k=chance.randint(10, 40)))


def index(member: Member, chance: random.Random) -> int:
    request = {"model": "sentences", "input": [sentence(chance) for _ in range(TEXTS)], "encoding_format": "base64"}
    response = member.post("/v1/embeddings", request)
    assert response.status == 200, response
    return TEXTS


def generate(member: Member, chance: random.Random) -> int:
    request = {"model": "smollm2", "prompt": sentence(chance), "max_tokens": TOKENS, "temperature": 0}
    return int(member.call("/v1/completions", request)["usage"]["completion_tokens"])


INDEXING: list[Client] = [index] * 2
GENERATING: list[Client] = [generate] * 4
ALONE, BOTH = "alone", "indexing and generations"
# The clients of each case, and its share of `--parts`.
CASES: dict[str, tuple[list[Client], float]] = {ALONE: ([], 0.4), "indexing": (INDEXING, 0.4), BOTH: (INDEXING + GENERATING, 1)}


@contextlib.contextmanager
def beside(member: Member, clients: Sequence[Client]) -> Iterator[list[float]]:
    """Keeps the clients busy. At its end the list has the rate of each, and a failed request is raised."""
    is_over, rates = threading.Event(), list[float]()

    def work(client: Client, seed: int) -> float:
        chance, begun, done = random.Random(seed), time.perf_counter(), 0
        while not is_over.is_set():
            done += client(member, chance)
        return done / (time.perf_counter() - begun)

    with ThreadPoolExecutor(len(clients) + 1) as pool:
        results = pool.map(work, clients, itertools.count())
        try:
            yield rates
        finally:
            is_over.set()
        rates.extend(results)


class Camera(SimpleHTTPRequestHandler):
    def log_message(self, *_: object) -> None:
        pass


def teach(binary: Path, home: Path) -> None:
    good = home / "good"
    good.mkdir()
    for seed in range(20):
        assemblies.render("board", seed).save(good / f"{seed}.jpg", quality=90)
    folders: list[str | Path] = ["--good", good, "--to", TAUGHT.parent, "--data-dir", home / "teach"]
    done = run("models", "teach", TAUGHT.name, *folders, binary=binary, timeout=900)
    assert done.returncode == 0, done.stderr


def start(binary: Path, home: Path, name: str, stations: str) -> Member:
    file = home / f"{name}.toml"
    file.write_text(f'[gateway]\ndeadline = "60s"\n{stations}')
    return Member(home, name, models=home / "models", binary=binary, settings={"LINESIDE_CONFIG": str(file)})


def inspect(member: Member, parts: int, chance: random.Random) -> list[float]:
    """The milliseconds from each trigger to its verdict."""
    times = []
    for _ in range(parts):
        time.sleep(chance.uniform(*PAUSE_S))
        result = member.call("/v1/stations/cell/trigger", {})
        assert result["result"] != "error", result
        times.append(float(result["total_ms"]))
    return times


def p99(values: Sequence[float]) -> float:
    return sorted(values)[math.ceil(0.99 * len(values)) - 1]


def spread(ratios: Sequence[float]) -> str:
    return f"{statistics.median(ratios):.2f} ({min(ratios):.2f}-{max(ratios):.2f})"


def part_times(member: Member, parts: int, rounds: int) -> None:
    chance = random.Random(0)
    inspect(member, WARM_UP_PARTS, chance)
    times: dict[str, list[list[float]]] = {name: [] for name in CASES}
    texts: dict[str, list[float]] = {name: [] for name in CASES}
    tokens: dict[str, list[float]] = {name: [] for name in CASES}
    for number in range(rounds):
        for name in list(CASES)[:: -1 if number % 2 else 1]:
            clients, share = CASES[name]
            with beside(member, clients) as rates:
                time.sleep(WARM_UP_S)
                times[name].append(inspect(member, math.ceil(parts * share / rounds), chance))
            texts[name].append(sum(rates[: len(INDEXING)]))
            tokens[name].append(sum(rates[len(INDEXING) :]))
    idle = [statistics.median(one) for one in times[ALONE]]
    pooled = {name: list(itertools.chain(*each)) for name, each in times.items()}
    print("\nfrom trigger to result; wanted: median / alone at most 1.3 beside indexing, p99 / alone at most 1.6")
    for name, values in pooled.items():
        line = f"  {name}: {len(values)} parts, median {statistics.median(values):.0f} ms, p99 {p99(values):.0f} ms"
        if name != ALONE:
            medians = [statistics.median(one) / alone for one, alone in zip(times[name], idle, strict=True)]
            line += f"; median / alone {spread(medians)}, p99 / alone {p99(values) / p99(pooled[ALONE]):.2f}"
            line += f"; {statistics.median(texts[name]):.0f} texts/s, {statistics.median(tokens[name]):.0f} tokens/s"
        print(line)
    late = sum(2 * alone < total for one, alone in zip(times[BOTH], idle, strict=True) for total in one)
    print(f"  beside {BOTH}, {late} of {len(pooled[BOTH])} parts took more than twice the idle time, wanted 0", flush=True)


def throughput(member: Member, clients: Sequence[Client]) -> float:
    with beside(member, clients) as rates:
        time.sleep(THROUGHPUT_S)
    return sum(rates)


def idle_station(line: Member, plain: Member, rounds: int) -> None:
    print("\nthroughput with an idle station / without a station, wanted at least 0.97")
    time.sleep(EXPECTED_FOR_S)
    for name, clients in [("indexing", INDEXING), ("generations", GENERATING)]:
        throughput(plain, clients)
        ratios = []
        for number in range(rounds):
            rates = {member.name: throughput(member, clients) for member in [line, plain][:: -1 if number % 2 else 1]}
            ratios.append(rates[line.name] / rates[plain.name])
        print(f"  {name}: {spread(ratios)}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", choices=["neighbours"])
    parser.add_argument("--lineside", type=Path, default=ROOT / "target/release/lineside", help="the binary, such as a baseline")
    parser.add_argument("--parts", type=int, default=500, help="beside all neighbours; the other cases have two fifths")
    parser.add_argument("--pairs", type=int, default=5, help="rounds of each case")
    arguments = parser.parse_args()
    binary = arguments.lineside.resolve()
    with tempfile.TemporaryDirectory() as directory:
        home = Path(directory)
        if not TAUGHT.is_dir():
            teach(binary, home)
        shutil.copytree(TAUGHT, copy_models(home / "models", NEIGHBOURS) / TAUGHT.name)
        (home / "camera").mkdir()
        assemblies.render("board", 100).save(home / "camera/part.jpg", quality=90)
        camera = ThreadingHTTPServer(("127.0.0.1", 0), partial(Camera, directory=str(home / "camera")))
        threading.Thread(target=camera.serve_forever, daemon=True).start()
        # With this deadline, a late part has a time too.
        station = (
            '[[stations]]\nname = "cell"\nmember = "line"\nmodel = "taught"\ndeadline = "10s"\n'
            f'camera = "http://127.0.0.1:{camera.server_port}/part.jpg"\ncamera_allow_frozen = true\n'
        )
        with start(binary, home, "line", station) as line:
            line.wait_for_models([*NEIGHBOURS, TAUGHT.name])
            line.wait_until(lambda: line.call("/v1/stations/cell/trigger", {})["result"] != "error")
            part_times(line, arguments.parts, arguments.pairs)
            with start(binary, home, "plain", "") as plain:
                plain.wait_for_models([*NEIGHBOURS, TAUGHT.name])
                idle_station(line, plain, arguments.pairs)


if __name__ == "__main__":
    main()
