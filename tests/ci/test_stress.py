"""The stress runner freezes what its command starts, and leaves the command's own pauses alone."""

import subprocess
import sys

from harness import ROOT

COMMAND = """
import os, signal, subprocess, sys
paused, running = [subprocess.Popen(["cat"], stdin=subprocess.PIPE, process_group=0) for _ in range(2)]
paused.send_signal(signal.SIGSTOP)
os.waitpid(paused.pid, os.WUNTRACED)
os.waitpid(running.pid, os.WCONTINUED)
was_resumed, _ = os.waitpid(paused.pid, os.WCONTINUED | os.WNOHANG)
paused.kill()
sys.exit(1 if was_resumed else 7)
"""


def test_members_are_frozen_and_resumed_and_the_exit_code_is_the_command_s():
    stress = [sys.executable, "-B", f"{ROOT}/tests/stress.py", "--seed=4", "--loops=1", "--interval=1"]
    done = subprocess.run([*stress, sys.executable, "-c", COMMAND], capture_output=True, text=True, timeout=120)
    assert done.returncode == 7, done.stderr
    assert "seed 4 FAILED" in done.stderr
