"""The rows of `just bench links` that compare the gateway with HAProxy, on the same machine and for the same node."""

import statistics
import subprocess
import time
from collections.abc import Callable, Sequence

from cables import IMAGE_BYTES, TENSOR_BYTES, CabledSite, Request, cable_seconds, upload
from harness.lan import ADDRESSES

PAIRS, ROUND_S = 5, 1.5
HAPROXY = f"{ADDRESSES['press']}:8000"
CONFIG = f"""
defaults
    mode http
    timeout connect 5s
    timeout client 60s
    timeout server 60s
listen models
    bind {HAPROXY}
    server weld {ADDRESSES["weld"]}:8080
"""


def start(site: CabledSite, mbit: int) -> str:
    """Starts a client's machine, both proxies and a node. Returns the gateway's address."""
    gateway = site.add("press", "gateway", mbit)
    site.add("weld", "up", mbit)
    site.machine("laptop", mbit)
    (file := site.home / "haproxy.cfg").write_text(CONFIG)
    with site.lan.inside("press"):
        haproxy = site.cleanup.enter_context(subprocess.Popen(["haproxy", "-q", "-db", "-f", file]))
    site.cleanup.callback(haproxy.kill)
    site.wait_until(lambda: site.send(HAPROXY, upload(8)).status == 200)
    return gateway.http


def closed_loop(site: CabledSite, address: str, what: Request, clients: int, seconds: float) -> list[float]:
    end = time.monotonic() + seconds

    def client(_: int) -> list[float]:
        times = []
        while time.monotonic() < end:
            result = site.send(address, what, "laptop")
            assert result.status == 200, result
            times.append(result.seconds)
        return times

    return [one for times in site.threads.map(client, range(clients)) for one in times]


def compare(
    site: CabledSite, gateway: str, size: int, clients: int, summary: Callable[[Sequence[float]], float]
) -> tuple[str, float]:
    """Returns the ratio to HAProxy with its range, and the gateway's own time."""
    what = upload(size)
    rounds: dict[str, list[float]] = {gateway: [], HAPROXY: []}
    for address in rounds:
        closed_loop(site, address, what, clients, ROUND_S / 3)
    for pair in range(PAIRS):
        for address in sorted(rounds, reverse=pair % 2 == 1):
            rounds[address].append(summary(closed_loop(site, address, what, clients, ROUND_S)))
    ratios = [own / peer for own, peer in zip(rounds[gateway], rounds[HAPROXY], strict=True)]
    return f"{statistics.median(ratios):.2f} ({min(ratios):.2f}-{max(ratios):.2f})", statistics.median(rounds[gateway])


def large(site: CabledSite, mbit: int, size: int, clients: int = 1, *, is_lossy: bool = False) -> str:
    gateway = start(site, mbit)
    if is_lossy:
        site.lan.lose("weld", 1)
    # TCP shares a cable unevenly, so several clients have no telling median.
    ratio, seconds = compare(site, gateway, size, clients, statistics.median if clients == 1 else statistics.fmean)
    return f"{ratio}; {seconds / cable_seconds(clients * size, mbit):.2f}"


def tensor(site: CabledSite, mbit: int) -> str:
    """One client, 602 KB: time / HAProxy's; / the cable's"""
    return large(site, mbit, TENSOR_BYTES)


def image(site: CabledSite, mbit: int) -> str:
    """One client, 5 MB"""
    return large(site, mbit, IMAGE_BYTES)


def clients(site: CabledSite, mbit: int) -> str:
    """Eight clients, 602 KB"""
    return large(site, mbit, TENSOR_BYTES, 8)


def lossy(site: CabledSite, mbit: int) -> str:
    """One client, 5 MB, with 1 % of loss at the node"""
    return large(site, mbit, IMAGE_BYTES, is_lossy=True)


def small(site: CabledSite, mbit: int) -> str:
    """Small requests with 1 % of loss between proxy and node: p99 / HAProxy's"""
    gateway = start(site, mbit)
    site.lan.lose("weld", 1)
    site.lan.lose("press", 1, source="weld")
    return compare(site, gateway, 8, 8, lambda times: statistics.quantiles(times, n=100, method="inclusive")[98])[0]


def threshold(site: CabledSite, mbit: int) -> str:
    """32 KB and 65 KB, which are buffered; 66 KB and 130 KB: time / HAProxy's"""
    gateway = start(site, mbit)
    return "; ".join(compare(site, gateway, size * 1000, 1, statistics.median)[0] for size in (32, 65, 66, 130))


ROWS = [tensor, image, clients, lossy, small, threshold]
