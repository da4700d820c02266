"""The gateway on cables with a speed: `just bench links`. Each cell is measured on a cluster of its own.

A client, a gateway and a node each have a network namespace, on shaped links with an MTU of 1,500. HAProxy runs beside the
gateway and forwards plain HTTP to the same node, while Lineside's hop is encrypted. A cable's time is that of the payload at
94 % of the link's speed. At 1 Gbit/s two cores are too few: a gateway that lacks CPU measures a slower link, and rejects more
than it must.
"""

import argparse
import statistics
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import links_proxy
from cables import (
    IMAGE_BYTES,
    TENSOR_BYTES,
    CabledSite,
    Request,
    Result,
    cable_seconds,
    cabled_site,
    download,
    photograph,
    upload,
    write_models,
)
from cells import plant_with_cells
from harness import ROOT, Member

OVERLOAD = 1.5
# The gateway's cable never limits, and the harness would switch the adaptive queue limit off.
GATEWAY_MBIT, NODE_SETTINGS = 10_000, "node.adaptive = true\n"
PAIRS = 3


def pair(site: CabledSite, mbit: int, settings: str = "") -> Member:
    """Starts a gateway and a node behind `mbit`, and returns the gateway."""
    gateway = site.add("press", "gateway", GATEWAY_MBIT, settings)
    site.add("weld", "node", mbit, NODE_SETTINGS)
    return gateway


def timeout_s(mbit: int) -> float:
    """The default at 100 Mbit/s. The same bytes fit into it at any speed."""
    return 1000 / mbit


def timed(what: Request, mbit: int) -> Request:
    return what.with_header("X-Request-Timeout-Ms", str(round(timeout_s(mbit) * 1e3)))


def open_loop(site: CabledSite, gateways: Sequence[Member], what: Request, speeds: Sequence[int]) -> str:
    """Overloads the node's cable at each speed in turn. Its share counts in the second half of each."""
    futures, halves = [], []
    for mbit in speeds:
        site.lan.limit("weld", mbit)
        each, began, seconds = cable_seconds(TENSOR_BYTES, mbit), time.monotonic(), max(4 * timeout_s(mbit), 10)
        for count in range(int(seconds * OVERLOAD / each)):
            time.sleep(max(0, began + count * each / OVERLOAD - time.monotonic()))
            futures += site.start(gateways[count % len(gateways)], timed(what, mbit))
        halves.append((began + seconds / 2, began + seconds, each))
    results = [future.result() for future in futures]
    ends = [result.ended for result in results if result.status == 200]
    shares = [sum(start <= at < end for at in ends) * each / (end - start) for start, end, each in halves]
    failed = sum(result.status not in (200, 503) for result in results) / len(results)
    return f"{', '.join(f'{share:.2f}' for share in shares)}; {100 * failed:.1f} %"


def overload(site: CabledSite, mbit: int) -> str:
    """1.5 times the cable's load: its share in successful requests; timeouts"""
    return open_loop(site, [pair(site, mbit)], upload(TENSOR_BYTES), [mbit])


def gateways(site: CabledSite, mbit: int) -> str:
    """The same through two gateways"""
    return open_loop(site, [pair(site, mbit), site.add("paint", "gateway", GATEWAY_MBIT)], upload(TENSOR_BYTES), [mbit])


def loss(site: CabledSite, mbit: int) -> str:
    """The same with 1 % of loss"""
    gateway = pair(site, mbit)
    site.lan.lose("press", 1)
    site.lan.lose("weld", 1)
    return open_loop(site, [gateway], upload(TENSOR_BYTES), [mbit])


def change(site: CabledSite, mbit: int) -> str:
    """The same before, while and after the cable has a tenth of its speed"""
    return open_loop(site, [pair(site, mbit)], upload(TENSOR_BYTES), [mbit, mbit // 10, mbit]) if mbit > 100 else ""


def responses(site: CabledSite, mbit: int) -> str:
    """The same with small requests and large responses"""
    return open_loop(site, [pair(site, mbit)], download(TENSOR_BYTES), [mbit])


def burst(site: CabledSite, mbit: int) -> str:
    """32 images at once, of which 23 fit the timeout: served; the first after"""
    gateway, image = pair(site, mbit), timed(upload(IMAGE_BYTES), mbit)
    site.burst(gateway, image)
    served = [result.seconds for result in site.burst(gateway, image, 32) if result.status == 200]
    return f"{len(served)}; {min(served, default=0):.2f} s"


def joined(site: CabledSite, mbit: int) -> str:
    """Four images with a second machine: time / alone"""
    first, image = site.add("press", "up", mbit, NODE_SETTINGS + 'gateway.slow_start = "1s"'), photograph(2236)
    site.add("weld", "up", mbit, NODE_SETTINGS)

    def four() -> float:
        time.sleep(0.1)
        results = site.burst(first, image, 4)
        assert all(result.status == 200 for result in results), results
        return max(result.ended for result in results) - min(result.began for result in results)

    def after(command: str) -> float:
        first.command(command, "weld")
        time.sleep(1)
        return statistics.median(four() for _ in range(15))

    return f"{statistics.median(after('uncordon') / after('cordon') for _ in range(2 * PAIRS)):.2f}"


def overtaking(site: CabledSite, mbit: int) -> str:
    """Photographs of 200 KB with a timeout of 1 s beside an occasional 30 MB: failed of 40; of the 2 large ones"""
    gateway, photos, large = pair(site, mbit), [], []
    for count in range(40):
        large += site.start(gateway, upload(30_000_000)) if count % 20 == 0 else []
        time.sleep(0.25)
        photos += site.start(gateway, upload(200_000).with_header("X-Request-Timeout-Ms", "1000"))
    return "; ".join(str(sum(future.result().status != 200 for future in futures)) for futures in (photos, large))


@contextmanager
def repeating(site: CabledSite, work: Callable[[], object], callers: int) -> Iterator[None]:
    stop = threading.Event()

    def caller() -> None:
        while not stop.is_set():
            work()

    futures = [site.threads.submit(caller) for _ in range(callers)]
    try:
        yield
    finally:
        stop.set()
        for future in futures:
            future.result()


def parts(site: CabledSite, mbit: int) -> str:
    """A station's part beside uploads; downloads; a push; a copy from another node: time / alone"""
    settings, trigger = site.station("press", "5s")
    gateway = pair(site, mbit, settings)

    def part() -> Result | None:
        time.sleep(0.15)
        result = site.send(gateway.http, trigger)
        return None if result.response.json()["result"] == "error" else result

    def median() -> float:
        return statistics.median(result.seconds if (result := part()) else float("inf") for _ in range(7))

    def beside(work: Callable[[], object], callers: int) -> float:
        alone, before = median(), site.lan.received("weld") + site.lan.received("press")
        with repeating(site, work, callers):
            site.wait_until(lambda: site.lan.received("weld") + site.lan.received("press") > before + 2_000_000)
            return median() / alone

    def push() -> None:
        folder = site.heavy_model(f"heavy-{time.monotonic_ns()}", 40_000_000 if mbit <= 100 else 200_000_000)
        gateway.command("models", "push", folder, timeout=300)

    site.wait_until(part)
    up, down = upload(2_000_000), download(2_000_000)
    loads = [lambda: site.burst(gateway, up), lambda: site.burst(gateway, down)]
    ratios = [statistics.median(beside(load, 8) for _ in range(PAIRS)) for load in loads] + [beside(push, 1)]
    # The first node by name takes a push, and the station's node copies from it.
    site.add("hq", "node", GATEWAY_MBIT)
    gateway.command("cordon", "hq")
    site.wait_until(lambda: not list(site.home.glob("hq/copies/*.part")) and list(site.home.glob("hq/copies/heavy*")), 300)
    return "; ".join(f"{ratio:.2f}" for ratio in [*ratios, beside(push, 1)])


def nat(site: CabledSite, mbit: int) -> str:
    """A 5 MB request to a node behind NAT / to one that can be dialled"""
    with plant_with_cells(site.home, site.binary, detecting=True) as plant:
        gateway = plant.add("gate", "gateway", plant.machine())
        for name, machine in ("direct", plant.machine(mbit=mbit)), ("inbound", plant.cell(mbit)):
            models = write_models(site.home / f"{name}-models")
            (models / "largest").rename(models / name)
            node = plant.member(name, "node", machine, "--models", models)
            node.settings["LINESIDE__NODE__SHARE"] = "false"
            node.start()
        gateway.wait_for_models(["direct", "inbound"])
        plant.wait_until(lambda: gateway.paths() == {"direct": "direct", "inbound": "inbound"})

        def seconds(what: Request) -> float:
            began = time.monotonic()
            assert gateway.post(what.path, what.body, what.headers).status == 200
            return time.monotonic() - began

        inbound, direct = upload(IMAGE_BYTES, "inbound"), upload(IMAGE_BYTES, "direct")
        return f"{statistics.median(seconds(inbound) / seconds(direct) for _ in range(21)):.2f}"


OWN_ROWS = [overload, gateways, loss, change, responses, burst, joined, overtaking, parts, nat]
ROWS = {row.__name__: row for row in [*links_proxy.ROWS, *OWN_ROWS]}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, default=ROOT / "target/release/lineside")
    parser.add_argument("--rows", nargs="+", choices=ROWS, default=list(ROWS))
    parser.add_argument("--mbit", nargs="+", type=int, default=[100, 1000])
    arguments = parser.parse_args()
    print("| |", *(f"{mbit} Mbit/s |" for mbit in arguments.mbit))
    print("|---|" + "---|" * len(arguments.mbit))
    for name in arguments.rows:
        cells = []
        for mbit in arguments.mbit:
            with tempfile.TemporaryDirectory() as home, cabled_site(Path(home), arguments.binary, detecting=True) as site:
                cells.append(ROWS[name](site, mbit))
        print(f"| {ROWS[name].__doc__} | {' | '.join(cells)} |", flush=True)


if __name__ == "__main__":
    main()
