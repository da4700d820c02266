"""The queue runs every suite of a tier, and the tiers together leave no test out."""

import os
import re
import shutil
import subprocess

import pytest
from harness import ROOT

SUITES = """\
# tier seconds name machine command
check 1  short   shared echo short >>order
check 40 timed   alone  echo timed >>order
check 30 broken  shared echo broken >>order && echo the reason && false
check 20 middle  shared echo middle >>order
full  90 long    shared echo long >>order
"""


@pytest.fixture
def queue(tmp_path):
    (tmp_path / "tests").mkdir()
    shutil.copy(ROOT / "tests/queue", tmp_path / "tests")
    (tmp_path / "tests/suites").write_text(SUITES)
    (tmp_path / "cargo").symlink_to("/bin/true")
    environment = {**os.environ, "SUITES_AT_ONCE": "1", "PATH": f"{tmp_path}:{os.environ['PATH']}"}
    return lambda *names: subprocess.run([tmp_path / "tests/queue", *names], env=environment, capture_output=True, text=True)


def test_a_failure_fails_the_run_and_stops_no_other_suite(queue, tmp_path):
    done = queue("check")
    assert (done.returncode, done.stderr.strip()) == (1, "failed suites: broken")
    assert "the reason" in done.stdout
    assert (tmp_path / "order").read_text().split() == ["broken", "middle", "short", "timed"]


def test_a_suite_runs_once_and_an_unknown_name_is_rejected(queue, tmp_path):
    assert queue("short", "lnog").returncode == 2
    assert queue("short", "full", "long").returncode == 0
    assert (tmp_path / "order").read_text().split() == ["long", "short"]


def test_every_suite_and_every_marked_test_is_in_a_tier():
    rows = [line.split(maxsplit=4) for line in (ROOT / "tests/suites").read_text().splitlines() if re.match(r"\w", line)]
    assert {tier for tier, *_ in rows} == {"check", "full"}
    commands = "\n".join(command for *_, command in rows)
    # The linters of Python are among the lints.
    for suite in {path.parent.name for path in ROOT.glob("tests/*/run")} - {"python"}:
        assert f"tests/{suite}/run" in commands
        if f"tests/{suite}/run -m 'not full'" in commands:
            assert f"tests/{suite}/run -m full" in commands
    for story in re.findall(r"stories=\(([a-z ]+)\)", (ROOT / "tests/netns/run").read_text())[0].split():
        assert f"tests/netns/run {story}" in commands
