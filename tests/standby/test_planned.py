"""A planned switch loses no part."""

import subprocess
import tarfile

import pytest
from harness import ROOT, TIMEOUT_S
from harness.member import environment
from line import PROGRAM
from pair import MEMBERS, other

pytestmark = pytest.mark.full

# tests/package runs the script with real installations. Here, only its paths differ.
PATHS = {
    "STAGING=/usr/local/lib/lineside.new": "STAGING='$MACHINE.staging'",
    "DATA=/var/lib/lineside": "DATA='$MACHINE'",
    "lineside=/usr/local/bin/lineside": "lineside=lineside",
}
SSH = """#!/usr/bin/env bash
export MACHINE=$SITE/${*: -2:1}
lineside() { "$PROGRAM" "$@" --data-dir "$MACHINE"; }
export -f lineside
exec nsenter --net --target="$(cat "$MACHINE.network")" bash -c "${*: -1}"
"""
# The test stands in for systemd.
INSTALL = """#!/bin/sh
touch "$MACHINE.restart"
exec timeout 300 sh -c 'while [ -e "$MACHINE.restart" ]; do sleep 0.1; done'
"""


@pytest.mark.parametrize("family", ["modbus", "s7", "gige", "keepalived"])
def test_a_switch_a_drain_and_sigterm_lose_no_part(pair, family):
    pair.start_line(family)
    for hand_over in [pair.switch, pair.switch, pair.drain, pair.restart, pair.restart]:
        active = pair.settle()
        hand_over(active)
        assert pair.settle() == other(active)
        pair.convey(5)
        pair.check()


def test_a_new_recipe_loses_no_part_and_reaches_the_standby(pair):
    pair.start_line("modbus")
    active = pair.settle()
    pair.push("press", pair.table(trigger=pair.trigger, model="other", version=1))
    pair.wait_until(lambda: pair.conveyor.outcomes[-1].model == "other")
    assert pair.settle() == active
    pair.switch(active)
    assert pair.settle() == other(active)
    assert {one.model for one in pair.convey(5)} == {"other"}
    pair.check()


def test_a_rollout_loses_no_part(pair):
    pair.start_line("modbus")
    (folder := pair.home / "laptop").mkdir()
    script = (ROOT / "deploy/package/rollout").read_text()
    for real, own in PATHS.items():
        assert script.count(f"\n{real}") == 1
        script = script.replace(f"\n{real}", f"\n{own}")
    for name, text in {"rollout": script, "ssh": SSH, "install.sh": INSTALL, "machines": "\n".join(MEMBERS)}.items():
        (folder / name).write_text(text)
        (folder / name).chmod(0o755)
    with tarfile.open(folder / "lineside.tar.xz", "w:xz") as archive:
        archive.add(folder / "install.sh", "lineside/install.sh")
    for name in MEMBERS:
        (pair.home / f"{name}.network").write_text(str(pair.lan.machines[name].pid))
    settings = environment({"SITE": str(pair.home), "PROGRAM": str(PROGRAM)})
    settings["PATH"] = f"{folder}:{settings['PATH']}"

    rollout = subprocess.Popen([folder / "rollout", "lineside.tar.xz", "machines"], cwd=folder, env=settings)
    pair.cleanup.callback(rollout.kill)
    for name in MEMBERS:
        request = pair.home / f"{name}.restart"
        pair.wait_until(request.exists, 4 * TIMEOUT_S)
        pair.restart(name)
        request.unlink()
    assert rollout.wait(4 * TIMEOUT_S) == 0
    pair.convey(5)
    pair.check()
    assert {one.block for one in pair.conveyor.outcomes} == {0, 1}
