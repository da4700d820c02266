"""A node's capacity, as a gateway on another machine reports it."""

import re
import threading
from concurrent.futures import ThreadPoolExecutor

from harness import Cluster
from harness.prometheus import Prometheus
from monitoring import diagnostics


def of_weld(gateway, name):
    found = re.search(rf'^lineside_node_{name}{{.*"weld".*}} (\S+)$', gateway.fetch("/metrics").body.decode(), re.MULTILINE)
    return found and float(found[1])


def test_a_busy_model_shows_before_a_request_fails(tmp_path):
    numbers = [{"name": name, "datatype": "FP32", "shape": [1], "data": [1]} for name in "ab"]
    request = {"inputs": [*numbers, {"name": "rounds", "datatype": "INT64", "shape": [1], "data": [2000]}]}
    stop = threading.Event()

    def load():
        while not stop.is_set():
            press.call("/v2/models/slow-add/infer", request)

    with Cluster(tmp_path, ["slow-add"]) as cluster:
        press, _ = cluster.add("press", "gateway"), cluster.add("weld", "node", {"LINESIDE__NODE__SESSIONS": "1"})
        press.wait_for_models(["slow-add"])
        idle = press.wait_until(lambda: of_weld(press, "cpu_seconds_total"))
        assert 0 < of_weld(press, "memory_used_bytes") < of_weld(press, "memory_limit_bytes")
        assert (of_weld(press, "sessions"), of_weld(press, "sessions_busy")) == (1, 0) and not diagnostics(press, "capacity")

        with Prometheus(tmp_path, [press]) as prometheus, ThreadPoolExecutor(3) as threads:
            clients = [threads.submit(load) for _ in range(3)]
            try:
                prometheus.wait_until(lambda: "LinesideModelNearCapacity" in prometheus.alerts("warning"))
                [(severity, message)] = diagnostics(press, "capacity")
                assert severity == "warning" and message.startswith("slow-add is near its capacity")
                press.wait_until(lambda: of_weld(press, "sessions_busy") > 0.7 and of_weld(press, "waiting"))
                assert of_weld(press, "cpu_seconds_total") > idle
            finally:
                stop.set()
            for client in clients:
                client.result()
        press.wait_until(lambda: not diagnostics(press, "capacity"))
