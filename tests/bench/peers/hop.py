"""Where calls through a gateway and a node run and wait: `just bench hop`. Needs root, wrk and `just models squeezenet`.

A build is a path, or a quoted command that ends with one, such as "taskset -c 0 target/release/lineside".
"""

import argparse
import json
import math
import os
import re
import shlex
import signal
import statistics
import struct
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from harness import ROOT, Member, copy_models, run
from harness.lan import Namespaces

# wrk opens its connections and fills the queues in this time.
RAMP_UP_S = 0.25
# Threads with less than this share of the CPU time are not listed.
LISTED_SHARE_MIN = 0.005

# Counters by owner and name. An owner is a group of threads, "machine" or "calls". Times are in nanoseconds.
Counts = Counter[tuple[str, str]]


@dataclass(frozen=True)
class Case:
    """The requests of a row of `just bench engine` or `just bench gateway`."""

    model: str
    clients: int
    mtu: int = 65_536
    # The name and shape of its one binary input. Without it, the request has two small vectors in JSON.
    tensor: tuple[str, list[int]] | None = None

    def write_script(self, home: Path) -> Path:
        headers = {"Content-Type": "application/json"}
        if self.tensor:
            name, shape = self.tensor
            count = math.prod(shape)
            described = {"name": name, "datatype": "FP32", "shape": shape, "parameters": {"binary_data_size": 4 * count}}
            head = json.dumps({"inputs": [described], "parameters": {"binary_data_output": True}})
            body = head.encode() + struct.pack(f"<{count}f", *(math.sin(0.7 * number) for number in range(count)))
            headers = {"Content-Type": "application/octet-stream", "Inference-Header-Content-Length": str(len(head))}
        else:
            vectors = [{"name": vector, "datatype": "FP32", "shape": [4], "data": [1, 2, 3, 4]} for vector in "ab"]
            body = json.dumps({"inputs": vectors}).encode()
        (home / "body").write_bytes(body)
        lines = ['wrk.method = "POST"', f'wrk.body = io.open("{home}/body", "rb"):read("*a")']
        lines += [f'wrk.headers["{header}"] = "{value}"' for header, value in headers.items()]
        (home / "post.lua").write_text("\n".join(lines))
        return home / "post.lua"


CASES = {
    "squeezenet": Case("squeezenet", 4, 1_500, ("data_0", [1, 3, 224, 224])),
    "mlp": Case("mlp", 8, tensor=("x", [16, 784])),
    "add": Case("add", 1),
    "add-16": Case("add", 16),
    "add-64": Case("add", 64),
}


class BuildMember(Member):
    """A member that is started by a build's command, and killed at the end."""

    def __init__(self, home: Path, role: str, build: str, models: Path) -> None:
        *self.prefix, binary = shlex.split(build)
        super().__init__(home, role, role=role, models=models, binary=binary)

    def spawn(self) -> Self:
        # In this process' session, as in lineside-bench. Between sessions, Linux's autogroups ignore nice values.
        with self.log_file.open("a") as log:
            self.popen = subprocess.Popen([*self.prefix, *self.command_line()], env=self.environment(), stdout=log, stderr=log)
        return self

    def close(self) -> None:
        self.kill()


def thread_counts(process: str, pid: int) -> dict[str, Counts]:
    """The counters of each thread of a process, by its id."""
    threads: dict[str, Counts] = {}
    for task in Path(f"/proc/{pid}/task").iterdir():
        # It may have ended meanwhile.
        with suppress(FileNotFoundError, ProcessLookupError):
            name = "main" if task.name == str(pid) else re.sub(r"-\d*$", "", (task / "comm").read_text().strip())
            ran, waited, switches = map(int, (task / "schedstat").read_text().split())
            preempted = int(re.findall(r"nonvoluntary_ctxt_switches:\s*(\d+)", (task / "status").read_text())[0])
            faults = int((task / "stat").read_text().rpartition(")")[2].split()[7])
            values = {"ran": ran, "waited": waited, "switches": switches, "preempted": preempted, "faults": faults}
            threads[task.name] = Counter({(f"{process}: {name}", key): value for key, value in values.items()})
    return threads


def machine_counts() -> Counts:
    ticks = [int(count) for count in Path("/proc/stat").read_text().split()[1:9]]
    names, numbers = (line.split() for line in re.findall(r"^Udp:(.*)", Path("/proc/thread-self/net/snmp").read_text(), re.M))
    udp = dict(zip(names, map(int, numbers), strict=True))
    values = {"ticks": sum(ticks), "idle": ticks[3] + ticks[4], "stolen": ticks[7], "time": time.monotonic_ns()}
    values |= {"sends": udp["OutDatagrams"], "drops": udp["RcvbufErrors"]}
    return Counter({("machine", key): value for key, value in values.items()})


def call_counts(gateway: Member, model: str) -> Counts:
    metrics, stats = gateway.fetch("/metrics"), gateway.fetch(f"/v2/models/{model}/stats")
    assert metrics and stats, gateway.logs()
    seconds = re.findall(rb'^lineside_http_request_duration_seconds_sum\{route="infer"\} (\S+)', metrics.body, re.M)
    row = stats.json()["model_stats"][0]
    spent = row["inference_stats"]
    values = {"count": spent["success"]["count"], "rows": row["inference_count"], "runs": row["execution_count"]}
    values |= {"gateway": int(1e9 * sum(map(float, seconds))), "node": spent["success"]["ns"], "queue": spent["queue"]["ns"]}
    return Counter({("calls", key): value for key, value in values.items()})


@dataclass(frozen=True)
class Split:
    """A gateway and a node of one build."""

    case: Case
    script: Path
    gateway: Member
    node: Member

    def sample(self, wrk: int) -> dict[str, Counts]:
        assert self.gateway.popen and self.node.popen
        sample = {"calls": call_counts(self.gateway, self.case.model), "machine": machine_counts()}
        for process, pid in [("wrk", wrk), ("gateway", self.gateway.popen.pid), ("node", self.node.popen.pid)]:
            sample |= thread_counts(process, pid)
        return sample

    def round(self, seconds: float) -> Counts:
        """By how much the counters grow under load. Both samples are taken while wrk's thread exists."""
        url = f"http://{self.gateway.http}/v2/models/{self.case.model}/infer"
        command = ["wrk", "-t1", f"-c{self.case.clients}", f"-d{math.ceil(seconds) + 10}s", f"--script={self.script}", url]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as wrk:
            try:
                time.sleep(RAMP_UP_S)
                before = self.sample(wrk.pid)
                time.sleep(seconds)
                after = self.sample(wrk.pid)
            finally:
                wrk.send_signal(signal.SIGINT)
            report = wrk.communicate()[0]
        assert "Requests/sec" in report and "Non-2xx" not in report and "Socket errors" not in report, report
        grown: Counts = Counter()
        for key, counts in after.items():
            grown += counts - before.get(key, Counter())
        return grown


@contextmanager
def split(case: Case, build: str) -> Iterator[Split]:
    with ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        models = copy_models(home / "models", [case.model])
        gateway, node = (BuildMember(home, role, build, models) for role in ["gateway", "node"])
        stack.enter_context(gateway)
        node.join_token = gateway.command("token", "create")["token"]
        stack.enter_context(node)
        gateway.wait_for_models([case.model])
        started = Split(case, case.write_script(home), gateway, node)
        # Opens connections and congestion windows.
        started.round(1)
        yield started


def rate(counts: Counts) -> float:
    return 1e9 * counts["calls", "count"] / counts["machine", "time"]


def member_cpu(counts: Counts) -> float:
    ran = sum(value for (owner, key), value in counts.items() if key == "ran" and not owner.startswith("wrk"))
    return ran / counts["calls", "count"]


def print_profile(build: str, rounds: list[Counts]) -> None:
    total: Counts = Counter()
    for counts in rounds:
        total += counts
    calls, ticks, elapsed = total["calls", "count"], total["machine", "ticks"], total["machine", "time"]
    ran = {owner: value for (owner, key), value in total.items() if key == "ran"}
    idle, stolen = (total["machine", key] / ticks for key in ["idle", "stolen"])
    print(f"\n{build}: {rate(total):,.0f} calls/s")
    print(f"  {'per call':<26}{'run us':>10}{'wait us':>10}{'switches':>10}{'preempted':>10}{'faults':>10}{'% of a core':>13}")
    for owner in sorted(owner for owner, value in ran.items() if value >= LISTED_SHARE_MIN * sum(ran.values())):
        times = "".join(f"{total[owner, key] / calls / 1e3:>10.1f}" for key in ["ran", "waited"])
        events = "".join(f"{total[owner, key] / calls:>10.2f}" for key in ["switches", "preempted", "faults"])
        print(f"  {owner:<26}{times}{events}{100 * ran[owner] / elapsed:>13.0f}")
    others = 1 - idle - stolen - sum(ran.values()) / elapsed / (os.cpu_count() or 1)
    print(f"  machine: {idle:.0%} idle, {stolen:.0%} stolen, {others:.0%} other processes")
    print(f"  UDP: {total['machine', 'sends'] / calls:.1f} sends per call, {total['machine', 'drops']} dropped")
    print(f"  node: {total['calls', 'rows'] / total['calls', 'runs']:.1f} rows per run")
    for place in ["gateway", "node", "queue"]:
        # Little's law. Each place includes the next.
        spent = total["calls", place]
        print(f"  in the {place}: {spent / calls / 1e3:,.0f} us per call, {spent / elapsed:.2f} calls under way", flush=True)


def spread(ratios: list[float]) -> str:
    return f"{statistics.median(ratios):.2f} ({min(ratios):.2f}-{max(ratios):.2f})"


def measure(case: Case, build: str, others: list[str], pairs: int, seconds: float) -> None:
    with split(case, build) as base:
        base_rounds = [] if others else [base.round(seconds) for _ in range(pairs)]
        # One at a time, because idle members take CPU too.
        for other_build in others:
            with split(case, other_build) as other:
                # In the order A B B A, so that a drift of the machine favours neither.
                rounds = [
                    (other.round(seconds), base.round(seconds))
                    if pair % 2 == 0
                    else (base.round(seconds), other.round(seconds))[::-1]
                    for pair in range(pairs)
                ]
            print_profile(other_build, [its for its, _ in rounds])
            throughput = spread([rate(its) / rate(ours) for its, ours in rounds])
            cpu = spread([member_cpu(its) / member_cpu(ours) for its, ours in rounds])
            print(f"  relative to the first build: throughput {throughput}, CPU {cpu}", flush=True)
            base_rounds += [ours for _, ours in rounds]
    print_profile(build, base_rounds)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("build", help="an optimised build of lineside")
    parser.add_argument("--beside", metavar="BUILD", action="append", default=[], help="alternate with this one; repeatable")
    parser.add_argument("--only", choices=list(CASES), action="append", help="repeatable; by default the first three")
    parser.add_argument("--pairs", type=int, default=5, help="pairs of rounds")
    parser.add_argument("--round-s", type=float, default=1.5, help="seconds of one round")
    arguments = parser.parse_args()
    names = arguments.only or list(CASES)[:3]
    if "squeezenet" in names and not (ROOT / "models/real/squeezenet").is_dir():
        sys.exit("error: models/real/squeezenet is missing: `just models squeezenet` fetches it")
    # Nothing can be downloaded in the network namespace.
    for binary in {shlex.split(build)[-1] for build in [arguments.build, *arguments.beside]}:
        installed = run("runtime", "install", binary=binary)
        assert installed.returncode == 0, installed.stderr
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    for name in names:
        case = CASES[name]
        print(f"\n== {case.model}, clients: {case.clients}, MTU: {case.mtu:,}", flush=True)
        with closing(Namespaces()) as namespaces:
            namespaces.ip(f"link set lo up mtu {case.mtu}")
            with namespaces.network():
                measure(case, arguments.build, arguments.beside, arguments.pairs, arguments.round_s)


if __name__ == "__main__":
    main()
