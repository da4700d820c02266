"""What moving the virtual IP costs its clients: `just bench address`. Needs root, keepalived, curl and nginx-light.

Three members, and beside them three nginx servers with the same keepalived configuration, each in a network namespace.
Takes about three minutes.

While the cable is pulled at the machine that holds the address, a client opens a connection every 10 ms, and the gap ends with
the first response. In five planned stops, two clients open a connection for each request. Two keep theirs, and send a request
again if they find it closed. nginx hands nothing over, and keepalived notices its stop by the check.
"""

import argparse
import contextlib
import http.client
import json
import signal
import statistics
import sys
import tempfile
import threading
import time
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Self

from harness import Process, fetch
from harness.lan import VIRTUAL_IP
from harness.virtual_ip import CLIENT, NAMES, Site, cluster_site

ADDRESS = f"{VIRTUAL_IP}:8080"
PATH = "/v2/models/add/infer"
# As nginx asks for no key.
KEYLESS = 'gateway.keys = "optional"'
BODY = json.dumps({"inputs": [{"name": name, "datatype": "FP32", "shape": [1], "data": [1]} for name in "ab"]})
PROBE_EVERY_S = 0.01
GAP_MAX_S = 10
CLIENTS = 4
# Of load before a stop, and after it.
LOAD_S = 1
# For the gateways to use a machine again that has returned.
REST_S = 5


class Nginx(Process):
    """Responds to everything itself, so that the peer's gap is keepalived's alone."""

    def __init__(self, site: Site, name: str) -> None:
        super().__init__(site.home / name / "nginx.log")
        self.site, self.name, home = site, name, self.log_file.parent
        folders = "".join(f"{kind}_temp_path {home}/{kind}; " for kind in ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"])
        server = "server { listen 8080; return 200; }"
        self.log_file.with_suffix(".conf").write_text(
            f"daemon off; pid {home}/pid; events {{}} http {{ access_log off; {folders} {server} }}"
        )

    def command_line(self) -> list[str | Path]:
        return ["/usr/sbin/nginx", "-e", "stderr", "-c", self.log_file.with_suffix(".conf")]

    def spawn(self) -> Self:
        with self.site.lan.inside(self.name):
            return super().spawn()

    def is_ready(self) -> object:
        with self.site.lan.inside(self.name):
            return fetch("127.0.0.1:8080", "/")

    def stop(self) -> int | None:
        """Gracefully, which SIGTERM is not for nginx."""
        if self.popen:
            self.popen.send_signal(signal.SIGQUIT)
            self.popen.wait()
        return super().stop()


def succeeds(connection: http.client.HTTPConnection) -> bool:
    """A client that reconnects: it sends a request again if its kept connection turns out to be closed."""
    is_reused = connection.sock is not None
    try:
        connection.request("POST", PATH, BODY)
        response = connection.getresponse()
        response.read()
        return response.status == 200
    except (OSError, http.client.HTTPException) as error:
        connection.close()
        return is_reused and isinstance(error, ConnectionError) and succeeds(connection)


def probe() -> float | None:
    """When a request on a new connection has succeeded."""
    with contextlib.closing(http.client.HTTPConnection(ADDRESS, timeout=0.9)) as connection:
        return time.monotonic() if succeeds(connection) else None


def gap(site: Site) -> float:
    """Seconds from pulling the holder's cable until the first response."""
    holder = site.settled_holder()
    probes: list[Future[float | None]] = []
    answered = lambda: [at for one in probes if one.done() and (at := one.result())]
    with site.lan.inside(CLIENT), ThreadPoolExecutor(128) as threads:
        site.wait_until(probe)
        site.lan.plug(holder, False)
        pulled = time.monotonic()
        while not answered():
            assert time.monotonic() < pulled + GAP_MAX_S, site.logs()
            probes.append(threads.submit(probe))
            time.sleep(PROBE_EVERY_S)
    site.lan.plug(holder, True)
    time.sleep(REST_S)
    return min(answered()) - pulled


def closed_loop(keeps_connection: bool, end: threading.Event) -> list[tuple[bool, float]]:
    """Each request's success and duration."""
    results = []
    with contextlib.closing(http.client.HTTPConnection(ADDRESS, timeout=GAP_MAX_S)) as connection:
        while not end.wait(0.002):
            start = time.monotonic()
            results.append((succeeds(connection), time.monotonic() - start))
            if not keeps_connection:
                connection.close()
    return results


def planned_stop(site: Site) -> list[tuple[bool, float]]:
    holder, end = site.settled_holder(), threading.Event()
    with site.lan.inside(CLIENT), ThreadPoolExecutor(CLIENTS) as threads:
        clients = [threads.submit(closed_loop, number % 2 == 0, end) for number in range(CLIENTS)]
        try:
            time.sleep(LOAD_S)
            site[holder].stop()
            site.wait_until(lambda: site.holders() not in ([], [holder]))
            time.sleep(LOAD_S)
        finally:
            end.set()
    site[holder].start()
    time.sleep(REST_S)
    return [result for client in clients for result in client.result()]


def measure(home: Path, binary: Path, rounds: int) -> None:
    with cluster_site(home / "lineside", ["add"], KEYLESS, binary) as ours, contextlib.ExitStack() as cleanup:
        theirs = Site(home / "nginx", cleanup)
        for name in NAMES:
            theirs.processes[name] = Nginx(theirs, name).start()
            theirs.start_keepalived(name, ours.members[name].command("config", "keepalived")["configuration"])
        sites = {"Lineside": ours, "nginx": theirs}

        print("Cable pulled at the holder, gap for new connections; the target is at most 0.5 s more than nginx's")
        gaps: dict[str, list[float]] = {name: [] for name in sites}
        for number in range(rounds):
            for name in sorted(sites, reverse=number % 2 == 1):
                gaps[name].append(gap(sites[name]))
        for name, seconds in gaps.items():
            print(f"  {name}: {statistics.median(seconds):.2f} s ({min(seconds):.2f}-{max(seconds):.2f})")
        print(f"  difference: {statistics.median(gaps['Lineside']) - statistics.median(gaps['nginx']):+.2f} s", flush=True)

        print(f"{rounds} planned stops of the holder under {CLIENTS} clients; the target is no failed request")
        for name, site in sites.items():
            results = [result for _ in range(rounds) for result in planned_stop(site)]
            failed, slowest = sum(not is_success for is_success, _ in results), max(took for _, took in results)
            print(f"  {name}: {failed} of {len(results):,} failed, the slowest took {slowest:.1f} s", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path, help="an optimised build of lineside")
    parser.add_argument("--rounds", type=int, default=5)
    arguments = parser.parse_args()
    # The servers run in sessions of their own, so only leaving `measure` stops them.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    with tempfile.TemporaryDirectory() as home:
        measure(Path(home), arguments.binary.resolve(), arguments.rounds)


if __name__ == "__main__":
    main()
