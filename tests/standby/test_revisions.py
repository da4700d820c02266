"""Faults that meet a change, a restart or an upgrade."""

import contextlib
import shutil
import subprocess
from pathlib import Path

import pytest
from harness import ROOT, TIMEOUT_S
from line import PROGRAM
from pair import MEMBERS, NAME, Pair
from test_calls import TRIGGER, can_inspect, inspect, start

pytestmark = pytest.mark.full


def problems(pair, at):
    return " ".join(pair.station(at).get("problems", []))


def push_other_as_reader(pair, member):
    return member.run("models", "push", pair.home / "models/other", "--name", "reader", timeout=3 * TIMEOUT_S)


@contextlib.contextmanager
def without_room_for_replicas(member):
    folder = member.data_dir / "copies"
    subprocess.run(["mount", "--bind", "-o", "ro", folder, folder], check=True)
    try:
        yield
    finally:
        subprocess.run(["umount", "--lazy", folder], check=True)


def test_a_change_that_misses_the_active_member_fails_and_the_newer_standby_takes_over(pair):
    pair.start_line("modbus")
    pair.press.command("stations", "switch", NAME, "--to", "weld")
    with pair.without_peer("press"):
        pair.wait_until_down("weld")
        # The second one changes nothing, and has not arrived either.
        pushes = [pair.try_push(pair.table(trigger=pair.trigger, model="other")) for _ in range(2)]
        for done in pushes:
            assert done.returncode == 3 and "weld does not respond" in done.stderr and "reader version 1" in done.stderr, done
        pair.push("press", "gateway.burst = 77")
        assert {one.model for one in pair.convey(3)} == {"reader"}
        with pair.takeover():
            pair.weld.kill()
            assert pair.wait_for_verdict("press").model == "other"
    pair.check()


def test_the_end_of_a_canary_is_confirmed_like_any_change(pair):
    def push_canary():
        pair.press.command("models", "push", pair.home / "models/other", "--name", "reader", "--canary", "50")
        pair.settle()

    pair.start_line("modbus")
    pair.press.command("stations", "switch", NAME, "--to", "weld")
    push_canary()
    with pair.without_peer("press"):
        pair.wait_until_down("weld")
        done = pair.press.run("rollout", "abort", "reader", timeout=3 * TIMEOUT_S)
        assert done.returncode == 3 and "weld does not respond" in done.stderr, done
    pair.settle()
    for order, model in [("abort", "reader"), ("promote", "other")]:
        push_canary()
        pair.press.command("rollout", order, "reader")
        assert {one.model for one in pair.convey(5)} == {model}
    audit = pair.press.run("certs", "audit").stdout
    assert all(words in audit for words in ["canary version 3 aborted", "canary version 4 promoted"]), audit
    pair.settle()
    pair.check()


def test_a_member_that_cannot_fetch_a_model_hands_over_and_then_cannot_be_forced(pair):
    pair.start_line("modbus")
    pair.press.command("stations", "switch", NAME, "--to", "weld")
    with without_room_for_replicas(pair.weld):
        push_other_as_reader(pair, pair.press).check_returncode()
        assert {(one.model, one.block) for one in pair.convey(3)} == {("other", 0)}
        pair.check()
        pair.press.kill()
        pair.restart("weld")
        pair.wait_until(lambda: "missed the change to reader version 2" in problems(pair, "weld"))
        assert "--force" not in pair.weld.run("status").stdout
        forced = pair.weld.run("stations", "switch", NAME, "--force")
        assert forced.returncode and "outdated" in forced.stderr, forced
        assert not pair.convey(1)[0].has_passed


def test_a_replugged_member_waits_for_its_peer_also_after_a_restart(pair):
    start(pair, deadline="2s")
    with pair.without_peer("press"):
        with pair.unplugged("press"):
            pair.wait_until(lambda: "together with its camera or link" in problems(pair, "press"))
        for _ in range(2):
            pair.wait_until(lambda: can_inspect(pair, "press", "reader") and "together with" in problems(pair, "press"))
            assert pair.press.post(TRIGGER, {}).status == 503
            pair.restart("press")
    inspect(pair, pair.members[pair.settle()], 1)


def test_a_survivor_resumes_after_a_brief_restart_and_needs_one_command_after_three_weeks(pair, monkeypatch):
    start(pair, deadline="4s")
    pair.press.kill()
    pair.wait_until_down("press")
    pair.restart("weld")
    pair.wait_until(lambda: pair.active("weld") == "weld" and can_inspect(pair, "weld", "reader"))
    inspect(pair, pair.weld, 1)

    assert pair.weld.stop() == 0
    library = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"))
    for name, value in {"LD_PRELOAD": str(library), "FAKETIME": "+21d", "FAKETIME_DONT_FAKE_MONOTONIC": "1"}.items():
        monkeypatch.setenv(name, value)
    pair.weld.spawn()
    pair.wait_until(lambda: "--force --to weld" in pair.weld.run("status").stderr)
    assert "certificate has expired" in pair.weld.run("stations").stderr
    assert pair.weld.post(TRIGGER, {}).status == 503
    assert pair.weld.command("stations", "switch", NAME, "--force", "--to", "weld")["member"] == "weld"
    inspect(pair, pair.weld, 2)


def test_a_recipe_without_its_model_stops_only_its_own_product(pair):
    def results():
        pair.settle()
        return [pair.press.post(TRIGGER, {"recipe": recipe}).json().get("result") in ["OK", "NOK"] for recipe in [1, 2]]

    start(pair, recipes={1: "reader"})
    pair.push("press", pair.table(deadline="20s", recipes={1: "reader", 2: "later"}))
    for name in MEMBERS:
        assert results() == [True, False]
        pair.restart(name)
    assert results() == [True, False]
    pair.press.command("models", "push", shutil.copytree(pair.home / "models/other", pair.home / "later"))
    assert results() == [True, True]


@pytest.mark.parametrize("family", ["modbus", "keepalived"])
def test_a_pair_of_the_last_release_upgrades_under_load(tmp_path, family):
    released = subprocess.check_output([ROOT / "tests/released/binary", "54defd9"], text=True).strip()
    with contextlib.ExitStack() as cleanup:
        pair = Pair(tmp_path, cleanup, binary=released)
        pair.start_line(family)
        for name in MEMBERS:
            pair.members[name].binary = PROGRAM
            pair.restart(name)
            # Each release takes over from the other one.
            for _ in MEMBERS:
                pair.switch(pair.settle())
                pair.convey(3)
            model = "other" if name == "press" else "reader"
            pair.push("press", pair.table(trigger=pair.trigger, model=model))
            pair.settle()
            pair.wait_until(lambda model=model: pair.conveyor.outcomes[-1].model == model)
        pair.check()
