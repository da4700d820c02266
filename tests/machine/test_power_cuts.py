"""QEMU is killed at seeded moments. After each boot, the member must have all that it has acknowledged."""

import http.client
import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from guest import PACKAGE, Guest
from harness import random_seed
from ledger import RECORDS_WINDOW_S, Ledger
from volatile import DISKS, disable_syncs, install, wait_for_member

POWER_CUTS = 30
# Each restarts or cordons the member, so that other requests would fail beside it.
EXCLUSIVE = {"restart", "uncordon"}
# If both steps of these are lost, the result is the same.
UNDOING = {"removal", "revocation", "uncordon"}
LOAD_S = (3, 15)
# With more kinds at once, the guest's one core would finish hardly any command before the cut.
LOAD_KINDS = 4


@pytest.fixture
def guest(network, tmp_path):
    with Guest(tmp_path, "press", "10.0.0.7", network.switch, disks=list(DISKS)) as guest:
        install(guest, PACKAGE)
        yield guest


def cut_power(ledger):
    ledger.guest.kill()
    ledger.power_was_cut(time.monotonic())
    ledger.guest.boot()


def cut_after(ledger, *kinds):
    """Any later sync would commit the file system's whole journal, and hide one that is missing. So the cut is at once."""
    for kind in kinds:
        ledger.actions[kind]()
    if "record" in kinds:
        time.sleep(RECORDS_WINDOW_S)
    cut_power(ledger)


def cut_under_load(ledger, kinds, after_s):
    """The cut interrupts writes of several kinds."""
    is_off = threading.Event()

    def repeat(action):
        try:
            while not is_off.is_set():
                action()
                is_off.wait(0.2)
        except (OSError, http.client.HTTPException, AssertionError):
            if not is_off.is_set():
                raise

    with ThreadPoolExecutor(len(kinds)) as threads:
        running = [threads.submit(repeat, ledger.actions[kind]) for kind in kinds]
        time.sleep(after_s)
        is_off.set()
        cut_power(ledger)
    for each in running:
        each.result()


def losses(ledger):
    wait_for_member(ledger.guest)
    return list(ledger.losses())


def test_thirty_power_cuts_lose_nothing_that_was_acknowledged(guest):
    rng, ledger = random.Random(random_seed()), Ledger(guest)
    concurrent = sorted(ledger.actions.keys() - EXCLUSIVE - {"renewal"})
    loads = [(rng.sample(concurrent, LOAD_KINDS), rng.uniform(*LOAD_S)) for _ in range(POWER_CUTS - len(ledger.actions))]
    plan = [*ledger.actions, *loads]
    rng.shuffle(plan)
    for number, step in enumerate(plan, 1):
        print(f"{time.strftime('%X')} power cut {number}: {step}", flush=True)
        if isinstance(step, str):
            cut_after(ledger, step)
        else:
            cut_under_load(ledger, *step)
        assert losses(ledger) == [], guest.journal()
    print(ledger)


def test_without_syncs_a_power_cut_loses_something_of_each_kind(guest):
    disable_syncs(guest)
    guest.reboot()
    wait_for_member(guest)
    ledger = Ledger(guest)
    cut_after(ledger, *ledger.actions)
    assert {kind for kind, _ in losses(ledger)} == ledger.actions.keys() - UNDOING
