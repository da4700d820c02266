"""Starts a lineside on the data directories of releases and tells what is no longer as it was; `run` says how."""

import argparse
import contextlib
import json
import os
import subprocess
import sys
import tempfile
import traceback
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from pathlib import Path

import command_line
import data_directory
import http_api
import stores
from harness import run
from product import Product
from release import DAY_S, NAMES, OPENED, Clock, Release, releases
from report import Report

# Members mostly wait, for each other and for their models.
RELEASES_AT_ONCE = 4


def install_runtime(binary: str) -> None:
    if run("runtime", "show", binary=binary).returncode != 0:
        done = run("runtime", "install", binary=binary, timeout=600)
        assert done.returncode == 0, done.stderr


def check_press(report: Report, product: Product) -> None:
    """The cluster with what 0.1.0 could store, on which the names are checked too."""
    data_directory.check_settings(report, product)
    press = product.up()
    try:
        data_directory.check_identity(report, product, press)
        data_directory.check_https(report, product, press)
        http_api.check_answers(report, press, product.root)
        if report.has_names:
            http_api.check_metrics(report, press)
            http_api.check_routes(report, press)
            http_api.check_web_socket(report, press)
            http_api.check_grpc(report, press)
            command_line.check_outputs(report, product)
            command_line.check_flags(report, product)
        data_directory.check_stored(report, product, press)
        data_directory.check_remembered(report, product, press)
        report.check(press.stop() == 0, "SIGTERM ends it with 0")
    finally:
        press.kill()


def check_fixture(report: Report, binary: str, release: Release, days_later: int = 0) -> None:
    with tempfile.TemporaryDirectory() as work, release.ports():
        subprocess.run(["tar", "-xpf", release.archive, "--no-same-owner", "-C", work], check=True)
        clock = Clock(OPENED + days_later * DAY_S)
        # Settings name files relative to it.
        with contextlib.chdir(work):
            try:
                check_press(report, Product(binary, Path(work), release, clock))
                stores.check(report, binary, Path(work), release, clock)
            except Exception:
                report.check(False, f"the check runs to its end\n{traceback.format_exc()}")


def check(binary: str, with_names: Release | None, release: Release) -> int:
    names = json.loads(NAMES.read_text()) if release == with_names else {}
    report = Report(str(release), json.loads(release.snapshot.read_text()) | names, has_names=bool(names))
    check_fixture(report, binary, release, int(os.environ.get("LATER", "0")))
    return report.finish()


def main() -> int:
    known = releases()
    parser = argparse.ArgumentParser(prog="tests/released/run")
    parser.add_argument("binary")
    parser.add_argument("--stores", action="store_true")
    parser.add_argument("commits", nargs="*")
    arguments = parser.parse_intermixed_args()
    if unknown := set(arguments.commits) - {release.commit for release in known}:
        parser.error(f"there is no fixture of {', '.join(unknown)}")
    # The newest take longest.
    chosen = [release for release in reversed(known) if release.commit in arguments.commits or not arguments.commits]
    install_runtime(arguments.binary)
    with ProcessPoolExecutor(RELEASES_AT_ONCE) as pool:
        return max(pool.map(partial(check, arguments.binary, None if arguments.stores else known[-1]), chosen))


if __name__ == "__main__":
    sys.exit(main())
