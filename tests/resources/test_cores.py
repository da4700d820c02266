"""Nothing starves: not a model, not a client, and not the node beside other programs."""

import os
from contextlib import suppress
from pathlib import Path

import numpy as np
import pytest
from harness import Cluster
from small_pc import SameGroupMember, beside_flood, busy_cores, infer, multiplying, process_id, save

SETTINGS = {"LINESIDE__NODE__SESSIONS": "1", "LINESIDE__NODE__QUEUE_MAX": "16"}


@pytest.mark.parametrize("role", ["up", pytest.param("gateway", marks=pytest.mark.full)])
@pytest.mark.parametrize("model", ["quick", "slow"])
def test_a_flood_gets_no_request_of_a_neighbour_rejected(tmp_path, role, model):
    # On a busy machine, the flooded model's adaptive limit falls below the neighbour's own four requests.
    with Cluster(tmp_path, [], SETTINGS | {"LINESIDE__NODE__ADAPTIVE": str(model != "slow").lower()}) as cluster:
        save(cluster.models, "slow", multiplying(2))
        save(cluster.models, "quick", multiplying(0))
        press = cluster.add("press", role)
        if role == "gateway":
            cluster.add("weld", "node")
        press.wait_for_models(["slow", "quick"])
        assert beside_flood(press, model) == {200: 72}


def name_of(thread):
    """None if the thread has ended since it was listed."""
    with suppress(FileNotFoundError, ProcessLookupError):
        return (thread / "comm").read_text().strip()


def test_a_session_stops_yielding_while_other_programs_take_the_cores(tmp_path):
    save(tmp_path / "models", "slow", multiplying(10))
    with SameGroupMember(tmp_path, models=tmp_path / "models", settings=SETTINGS) as press:
        press.wait_for_models(["slow"])
        own = os.getpriority(os.PRIO_PROCESS, 0)

        def has_run_at_own_priority():
            assert infer(press, "slow", np.full((1, 1), 3, np.float32)).json()["outputs"][0]["data"] == [3]
            threads = Path(f"/proc/{process_id(press)}/task").glob("*")
            sessions = [thread for thread in threads if name_of(thread) == "lineside-slow-0"]
            ran_ns = {
                os.getpriority(os.PRIO_PROCESS, int(thread.name)): int((thread / "schedstat").read_text().split()[0])
                for thread in sessions
            }
            return len(sessions) == 2 and ran_ns[own] > 20e6

        with busy_cores():
            press.wait_until(has_run_at_own_priority)
        assert press.stop() == 0
