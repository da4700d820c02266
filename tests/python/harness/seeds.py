"""The seed of random tests, which they share with the Rust tests."""

import os
import tomllib

from .member import ROOT

VARIABLE = "PROPTEST_RNG_SEED"


def random_seed() -> int:
    """Returns the seed of the environment, or else of .cargo/config.toml. It is printed for a failing test's report."""
    seed = os.environ.get(VARIABLE) or tomllib.loads((ROOT / ".cargo/config.toml").read_text())["env"][VARIABLE]
    print(f"{VARIABLE}={seed}")
    return int(seed)
