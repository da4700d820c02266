"""One round of latency.py, timed in the same way on both sides, and the process that a script runs in."""

import os
import statistics
import time
from collections.abc import Callable

from latency_scripts import Floats, Work

# Short, so that both rounds of a pair meet the machine at the same speed.
ROUND_S = 0.35
# The first call of a round finds cold caches and sleeping threads. The median of three leaves it out.
CALLS_MIN = 3
# A process is idle once it uses under a twentieth of a core for this long.
IDLE_S = 0.02
IDLE_TIMEOUT_S = 10

# The script of this process.
script: Work


def median_ms(call: Callable[[], object]) -> float:
    times: list[float] = []
    while len(times) < CALLS_MIN or sum(times) < ROUND_S:
        start = time.perf_counter()
        call()
        times.append(time.perf_counter() - start)
    return 1000 * statistics.median(times)


def start_script(load: Callable[[], Work]) -> Floats:
    """Loads this process' script, and returns its result."""
    global script
    os.environ["ORT_DISABLE_TELEMETRY"] = "1"
    script = load()
    result = script()
    wait_until_idle()
    return result


def script_ms() -> float:
    took = median_ms(script)
    wait_until_idle()
    return took


def wait_until_idle() -> None:
    """Thread pools spin for a while after their work, which would take cores from Lineside's round."""
    deadline = time.monotonic() + IDLE_TIMEOUT_S
    while time.monotonic() < deadline:
        before = time.process_time()
        time.sleep(IDLE_S)
        if time.process_time() - before < IDLE_S / 20:
            return
    raise TimeoutError(f"the script's threads still compute {IDLE_TIMEOUT_S} s after its round")
