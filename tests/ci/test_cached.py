"""A warm run sees exactly the sources that a cold one would."""

import os
import shutil
import subprocess

import pytest
from harness import ROOT


class Checkout:
    def __init__(self, path, cache):
        self.path, self.cache, self.copy = path, cache, cache / "lineside"
        (path / ".ci").mkdir(parents=True)
        shutil.copy(ROOT / ".ci/cached", path / ".ci")
        self.git("init", "--quiet")
        self.track(".gitignore", "/target\n")

    def git(self, *arguments):
        subprocess.run(["git", *arguments], cwd=self.path, check=True)

    def track(self, name, text):
        (self.path / name).write_text(text)
        self.git("add", "--all")

    def run(self, script="true", **variables):
        environment = {**os.environ, "CHECK_CACHE": str(self.cache), **variables}
        command = [self.path / ".ci/cached", "bash", "-ec", script]
        return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=60)


@pytest.fixture
def checkout(tmp_path):
    return Checkout(tmp_path / "first clone", tmp_path / "cache")


def test_another_clone_keeps_builds_and_the_times_of_equal_files_only(checkout, tmp_path):
    checkout.track("same.rs", "same")
    checkout.track("changed.rs", "new")
    checkout.run("mkdir target; echo built >target/lib; touch -d 2020-01-01 same.rs changed.rs")
    before = (checkout.copy / "same.rs").stat().st_mtime
    other = Checkout(tmp_path / "second clone", checkout.cache)
    other.track("same.rs", "same")
    other.track("changed.rs", "old")
    # Of the same size, and older than the build.
    os.utime(other.path / "changed.rs", (0, 0))

    assert other.run("cat target/lib changed.rs").stdout == "built\nold"
    assert (other.copy / "same.rs").stat().st_mtime == before
    assert (other.copy / "changed.rs").stat().st_mtime > before


def test_only_tracked_files_are_sources(checkout):
    for name in ["kept.rs", "removed.rs", "deleted.rs"]:
        checkout.track(name, name)
    checkout.run("touch generated.rs; install -D /bin/true target/debug/examples/removed")
    checkout.git("rm", "--quiet", "--force", "removed.rs")
    (checkout.path / "deleted.rs").unlink()
    (checkout.path / "untracked.rs").write_text("")

    done = checkout.run("ls *.rs target/debug/examples/; git ls-files '*.rs'")
    assert done.stdout.split() == ["kept.rs", "target/debug/examples/:", "kept.rs"]
    assert "untracked.rs" in done.stderr


def test_the_command_s_failure_is_the_script_s(checkout):
    assert checkout.run("exit 7").returncode == 7


def test_a_cache_above_its_limit_is_emptied(checkout):
    checkout.run("mkdir target; head -c 5000000 /dev/urandom >target/lib")
    assert checkout.run("test -e target/lib", CHECK_CACHE_MB="20").returncode == 0
    done = checkout.run("test -e target/lib", CHECK_CACHE_MB="2")
    assert done.returncode == 1 and "starts cold" in done.stderr


def test_incremental_state_goes_before_the_builds(checkout):
    checkout.run("mkdir -p target/debug/incremental; touch target/lib; head -c 5000000 /dev/urandom >target/debug/incremental/a")
    assert checkout.run("test -e target/lib && test ! -e target/debug/incremental", CHECK_CACHE_MB="2").returncode == 0


def test_a_directory_with_other_files_is_rejected(checkout):
    checkout.copy.mkdir(parents=True)
    (checkout.copy / "thesis.txt").write_text("years of work")
    assert checkout.run().returncode == 2
    assert (checkout.copy / "thesis.txt").exists()
