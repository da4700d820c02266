"""The binary of `cargo install --locked --git` works."""

import os
import pathlib

from harness import ROOT, Member, copy_models


def test_a_binary_from_git_gives_a_verdict(tmp_path: pathlib.Path) -> None:
    binary = pathlib.Path(os.environ["PACKAGES"], "source/bin/lineside")
    with Member(tmp_path, models=copy_models(tmp_path / "models", ["surface-defects"]), binary=binary) as member:
        member.wait_for_models(["surface-defects"])
        answer = member.run("infer", "surface-defects", ROOT / "models/samples/surface-defects/scratch-00.png")
        assert "verdict: NOK\n" in answer.stdout, answer
