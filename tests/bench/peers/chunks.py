"""One request of 1,000 texts on two nodes against one: `just bench chunks`. Needs two cores, taskset and `just models`.

Both clusters run side by side, and take turns. Each node is pinned to one core, and the gateways share the cores.
"""

import argparse
import json
import os
import random
import signal
import statistics
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from harness import ROOT, Member, copy_models, request

MODEL = "sentences"
TEXTS = 1000
RATIO_MIN = 1.8
TIMEOUT_S = 600
# A node that has just joined gets less than its share for `gateway.slow_start`.
SLOW_START_S = 10
WORDS = "the bearing of press four runs hot after a shift and its seal shows scratches near weld so check oil pressure".split()


class PinnedNode(Member):
    """A node on one core."""

    def __init__(self, home: Path, core: int, models: Path, binary: Path) -> None:
        super().__init__(home, f"node{core}", role="node", models=models, binary=binary)
        self.core = core

    def command_line(self) -> list[str | Path]:
        return ["taskset", "--cpu-list", str(self.core), *super().command_line()]


def serving(gateway: Member) -> int:
    """The nodes on which the model is ready."""
    rows = gateway.rpc("cluster.members").get("members", [])
    models = [model for row in rows for model in (row.get("member") or {}).get("models", [])]
    return sum((model["name"], model["state"]) == (MODEL, "READY") for model in models)


@contextmanager
def cluster(home: Path, cores: list[int], models: Path, binary: Path) -> Iterator[Member]:
    """A gateway with default settings, and a node on each of these cores."""
    home.mkdir()
    with ExitStack() as stack:
        # With `up` it would copy the model, and run it on every core.
        gateway = Member(home, "gateway", role="gateway", binary=binary)
        stack.enter_context(gateway)
        for core in cores:
            node = PinnedNode(home, core, models, binary)
            node.join_token = gateway.command("token", "create")["token"]
            stack.enter_context(node)
        gateway.wait_until(lambda: serving(gateway) == len(cores), TIMEOUT_S)
        yield gateway


def body(count: int) -> bytes:
    chance = random.Random(1)
    texts = [" ".join(chance.choices(WORDS, k=chance.randint(4, 60))) for _ in range(count)]
    # OpenAI's client asks for base64 too.
    return json.dumps({"model": MODEL, "input": texts, "encoding_format": "base64", "truncate": True}).encode()


def embed(gateway: Member, texts: bytes) -> tuple[float, int, bytes]:
    """The seconds, status and body of one request."""
    start = time.perf_counter()
    response = request(gateway.http, "POST", "/v1/embeddings", texts, timeout=TIMEOUT_S)
    return time.perf_counter() - start, response.status, response.body


def compare(one: Member, two: Member, pairs: int) -> None:
    texts = body(TEXTS)
    _, status, expected = embed(one, texts)
    assert status == 200, expected

    def seconds(gateway: Member) -> float:
        took, _, response = embed(gateway, texts)
        # The model runs its texts one by one, so chunks change no bit.
        assert response == expected, response[:300]
        return took

    seconds(two)
    # In the order A B B A, so that a drift of the machine favours neither.
    times = [(seconds(one), seconds(two)) if pair % 2 == 0 else (seconds(two), seconds(one))[::-1] for pair in range(pairs)]
    ratios = [alone / together for alone, together in times]
    alone, together = (statistics.median(side) for side in zip(*times, strict=True))
    ratio = statistics.median(ratios)
    print("| Texts | One node | Two nodes | Rate / one node's | Target |")
    print("|---" * 5 + "|")
    print(
        f"| {TEXTS:,} | {alone:.2f} s | {together:.2f} s | {ratio:.2f} ({min(ratios):.2f}-{max(ratios):.2f}) "
        f"| {RATIO_MIN}: {'met' if ratio >= RATIO_MIN else 'missed'} |"
    )
    took, status, response = embed(two, body(10 * TEXTS))
    print(f"\n{10 * TEXTS:,} texts: status {status} after {took:.2f} s", "" if status == 200 else response.decode())


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path, help="an optimised build of lineside")
    parser.add_argument("--pairs", type=int, default=5, help="pairs of rounds")
    arguments = parser.parse_args()
    binary, cores = arguments.binary.resolve(), sorted(os.sched_getaffinity(0))
    if len(cores) < 2:
        sys.exit("error: two cores are needed")
    if not (ROOT / "models/real" / MODEL).is_dir():
        sys.exit(f"error: models/real/{MODEL} is missing: `just models` fetches it")
    # The members run in sessions of their own, so only leaving `cluster` stops them.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    with tempfile.TemporaryDirectory() as directory:
        home = Path(directory)
        models = copy_models(home / "models", [MODEL])
        # The first and the last: neighbours may be two threads of one core.
        with (
            cluster(home / "one", cores[:1], models, binary) as one,
            cluster(home / "two", [cores[0], cores[-1]], models, binary) as two,
        ):
            time.sleep(SLOW_START_S)
            compare(one, two, arguments.pairs)


if __name__ == "__main__":
    main()
