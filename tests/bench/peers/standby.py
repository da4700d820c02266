"""What a takeover and a planned switch cost, and what a standby adds to each part: `just bench station --only standby`.

Two members, pymodbus with the redundant program, and a snapshot camera or Aravis's fake one each have a network namespace. Parts
follow each other without a pause. The run makes four planned switches and a rolling restart, and then pulls the active member's
cable three times.
"""

import argparse
import contextlib
import statistics
import tempfile
import time
from pathlib import Path
from typing import Any

from pair import MEMBERS, Pair, other
from parts import write_model
from plcs import Modbus
from station import protocol

SWITCHES = 4


def takeover_s(pair: Any) -> float:
    """From the pulled cable to the standby's first right verdict."""
    active = pair.settle()
    block, outcomes = MEMBERS.index(other(active)), pair.conveyor.outcomes
    first, pulled_s = len(outcomes), time.monotonic()
    with pair.unplugged(active):
        judged = pair.wait_until(lambda: next((one for one in outcomes[first:] if one.model and one.block == block), None))
    return float(judged.time_s - pulled_s)


def planned(pair: Any, name: str, steps: list[Any]) -> None:
    first = len(pair.conveyor.outcomes)
    for hand_over in steps:
        hand_over(pair.settle())
    pair.settle()
    outcomes = pair.conveyor.outcomes[first:]
    print(f"  {name:<22} {sum(one.model is None for one in outcomes)} of {len(outcomes)} parts without a verdict  (target: 0)")


def line(home: Path, family: str, title: str, target: str, takeovers: int) -> None:
    with contextlib.ExitStack() as cleanup:
        pair = Pair(home, cleanup, slowdown=1)
        pair.start_line(family)
        print(title)
        planned(pair, f"{SWITCHES} switches", [pair.switch] * SWITCHES)
        planned(pair, "a rolling restart", [pair.restart] * len(MEMBERS))
        times = [takeover_s(pair) for _ in range(takeovers)]
        summary = f"p50 {statistics.median(times):.2f} s  max {max(times):.2f} s"
        print(f"  {f'{takeovers} pulled cables':<22} {summary}  (target: {target})", flush=True)
        assert not [one for one in pair.conveyor.outcomes if one.is_wrong], pair.logs()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", choices=["standby"])
    parser.add_argument("--takeovers", type=int, default=3)
    parser.add_argument("--parts", type=int, default=200, help="for the added time, with a standby and without")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        home = Path(directory)
        line(home / "web", "modbus", "a standby with a snapshot camera", "2 s", arguments.takeovers)
        line(home / "gige", "gige", "a standby with a GigE camera", "its heartbeat timeout and 3 s", arguments.takeovers)
        models = write_model(home / "models")
        for has_standby in [False, True]:
            protocol(home / f"added-{has_standby}", models, Modbus, arguments.parts, has_standby=has_standby)


if __name__ == "__main__":
    main()
