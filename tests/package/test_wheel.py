"""From the wheel to a verdict, as a person does it who has Python and nothing else."""

import json
import os
import pathlib
import re
import shutil
import subprocess
import sys

from harness import Member
from harness.patient import patient_settings
from machine import PACKAGES, ip

LINK = re.compile(r"\]\(([^#):]+)[#)]")


class InstalledMember(Member):
    """Has an empty home, and an empty PATH: no Rust, no Python, and no activated environment."""

    def environment(self) -> dict[str, str]:
        return {"HOME": str(self.data_dir.parent), "PATH": "/nowhere", **patient_settings(), **self.settings}


def test_the_wheel_gives_a_verdict_from_an_environment_that_is_not_activated(tmp_path: pathlib.Path) -> None:
    ip("link", "set", "lo", "up")
    venv, wheel = tmp_path / "venv", next(PACKAGES.glob(f"lineside-{os.environ['NEW']}-*.whl"))
    # With this suite's pip, and without bytecode: both would take seconds, and show nothing.
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", venv], check=True)
    pip = [sys.executable, "-m", "pip", f"--python={venv}/bin/python", "install", "--quiet", "--no-compile", "--no-index"]
    subprocess.run([*pip, f"--find-links={PACKAGES}/wheelhouse", f"{wheel}[cpu]"], check=True)

    samples = venv / "share/lineside/samples"
    assert (samples / "plc/modbus.st").exists()
    with InstalledMember(tmp_path, models=samples / "models", binary=venv / "bin/lineside") as member:
        member.wait_for_models(["surface-defects"])
        for image, verdict in [("scratch-00.png", "NOK"), ("ok-00.png", "OK")]:
            answer = member.run("infer", "surface-defects", samples / "images" / image)
            assert f"verdict: {verdict}\n" in answer.stdout, answer

        shown = subprocess.check_output([member.binary, "runtime", "show", "-o", "json"], env=member.environment())
        assert pathlib.Path(json.loads(shown)["path"]).is_relative_to(venv)

        passphrase = tmp_path / "passphrase"
        passphrase.touch(0o600)
        passphrase.write_text("four plain short words")
        destination: list[str | pathlib.Path] = [tmp_path / "nas", "--passphrase-file", passphrase]
        member.command("backup", *destination)
    shutil.rmtree(member.data_dir)
    flags = ["--no-mdns", "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0"]
    spare = InstalledMember(tmp_path, "spare", flags=flags, binary=member.binary)
    spare.command("restore", *destination)
    with spare:
        spare.wait_for_models(["surface-defects"])
        assert "verdict: NOK\n" in spare.run("infer", "surface-defects", samples / "images/scratch-00.png").stdout
        assert "press" in spare.run("members").stdout
    assert next(venv.glob("lib/*/site-packages/lineside-*.dist-info/licenses/crates.txt")).stat().st_size

    manual = venv / "share/lineside/manual"
    links = [page.parent / path for page in manual.rglob("*.md") for path in LINK.findall(page.read_text())]
    assert len(links) > 200 and [link for link in links if not link.exists()] == []
    assert manual.joinpath("repository/models/samples/surface-defects/scratch-00.png").exists()
