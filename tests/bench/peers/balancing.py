"""A fast and a slow node beside HAProxy's `leastconn`, and equal nodes beside another build: `just bench balancing`.

Each of the two nodes has one session, and the slow one takes five times as long. With two clients, both wait for the fast node:
each request finishes sooner there, but the slow node stays unused.
"""

import argparse
import http.client
import json
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path

from harness import fetch, free_port
from unequal import INFER, ROW, UnequalCluster

PAIRS, ROUND_S = 7, 2.0
# The matrix products of the model on each node.
FAST, SLOW = 6, 30
HAPROXY_CONFIG = """
defaults
    mode http
    timeout connect 5s
    timeout client 60s
    timeout server 60s
listen models
    bind {address}
    balance leastconn
    server fast {fast}
    server slow {slow}
"""


def mean_time(address: str, clients: int) -> float:
    """Runs one round in a closed loop."""
    end, body = time.monotonic() + ROUND_S, json.dumps(ROW)

    def client(_: int) -> list[float]:
        times = []
        with closing(http.client.HTTPConnection(address)) as connection:
            while (began := time.monotonic()) < end:
                connection.request("POST", INFER, body, {"Content-Type": "application/json"})
                response = connection.getresponse()
                text = response.read()
                assert response.status == 200, text
                times.append(time.monotonic() - began)
        return times

    with ThreadPoolExecutor(clients) as threads:
        return statistics.mean(one for times in threads.map(client, range(clients)) for one in times)


def ratio(first: Callable[[], float], second: Callable[[], float]) -> str:
    """The median ratio of alternating rounds, with its range."""
    first(), second()
    pairs = [(first(), second()) if pair % 2 == 0 else (second(), first())[::-1] for pair in range(PAIRS)]
    ratios = [one / other for one, other in pairs]
    return f"{statistics.median(ratios):.2f} ({min(ratios):.2f}-{max(ratios):.2f})"


@contextmanager
def cluster_of(build: Path, nodes: dict[str, int]) -> Iterator[UnequalCluster]:
    with tempfile.TemporaryDirectory() as home, UnequalCluster(Path(home), build) as cluster:
        for name, products in nodes.items():
            cluster.add(name, products, 1)
        yield cluster


def beside_haproxy(build: Path) -> None:
    with ExitStack() as stack:
        nodes = {"fast": FAST, "slow": SLOW}
        cluster = stack.enter_context(cluster_of(build, nodes))
        # Each in a cluster of its own, or its gateway would pass the requests on to the faster one.
        alone = {name: stack.enter_context(cluster_of(build, {name: cost}))[name].http for name, cost in nodes.items()}
        address, file = f"127.0.0.1:{free_port()}", cluster.home / "haproxy.cfg"
        file.write_text(HAPROXY_CONFIG.format(address=address, **alone))
        stack.callback(stack.enter_context(subprocess.Popen(["haproxy", "-q", "-db", "-f", file])).kill)
        cluster.wait_until(lambda: fetch(address, INFER, ROW))
        for clients in 1, 2:
            times = ratio(partial(mean_time, cluster.gateway.http, clients), partial(mean_time, address, clients))
            print(f"a fast and a slow node, clients: {clients}: mean time / HAProxy's {times}", flush=True)


def beside_build(build: Path, other: Path) -> None:
    for products in 0, FAST:
        nodes = {"press": products, "weld": products}
        with cluster_of(build, nodes) as own, cluster_of(other, nodes) as theirs:
            for clients in 1, 8:
                # In a closed loop, rates are inverse to mean times.
                rates = ratio(partial(mean_time, theirs.gateway.http, clients), partial(mean_time, own.gateway.http, clients))
                print(f"equal nodes, {products} products, clients: {clients}: rate / the other build's {rates}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("build", type=Path, help="an optimised build of lineside")
    parser.add_argument("--beside", metavar="BUILD", type=Path, help="also compare equal nodes with this one")
    arguments = parser.parse_args()
    beside_haproxy(arguments.build.resolve())
    if arguments.beside:
        beside_build(arguments.build.resolve(), arguments.beside.resolve())


if __name__ == "__main__":
    main()
