"""The settings of tests/patient.env, with which a busy or briefly frozen machine is no failure."""

import contextlib
import os
import tomllib
from collections.abc import Iterable
from pathlib import Path

LINES = (Path(__file__).resolve().parents[2] / "patient.env").read_text().splitlines()
# tests/python/pytest sets it. Benchmarks use this harness without it, and so measure the product's defaults.
PATIENT_VARIABLE = "LINESIDE_TEST_PATIENT"
ADAPTIVE_VARIABLE = "LINESIDE__NODE__ADAPTIVE"


def patient_settings(own_files: Iterable[str] = (), *, detecting: bool = False) -> dict[str, str]:
    """The variables for a member. A `detecting` one keeps the product's timeouts, and gets only the fixed queue limit.

    Variables override files and pushed settings, so the keys that the TOML texts `own_files` set are left out.
    """
    if PATIENT_VARIABLE not in os.environ:
        return {}
    shared = dict(line.split("=", 1) for line in LINES if line.startswith("LINESIDE"))
    names = {ADAPTIVE_VARIABLE} if detecting else set(shared)
    return {name: shared[name] for name in names.difference(*map(variables_of, own_files))}


def variables_of(text: str) -> set[str]:
    # An invalid file is for the member to report.
    with contextlib.suppress(tomllib.TOMLDecodeError):
        sections = {name: keys for name, keys in tomllib.loads(text).items() if isinstance(keys, dict)}
        return {f"LINESIDE__{name}__{key}".upper() for name, keys in sections.items() for key in keys}
    return set()
