"""README's and the manual's examples work, and print what the pages show."""

import os
import re
import shutil
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest
from harness import BINARY, ROOT, run
from reader import reader, steps_of
from steps import Command, Output, commands, parse

MANUAL = ROOT / "docs"
QUICKSTART = MANUAL / "start/quickstart.md"
ENTRY_PAGES = [ROOT / "README.md", QUICKSTART]
# It needs machines with systemd, so tests/package follows it.
PRODUCTION = MANUAL / "operations/production.md"
SETUP = [
    Command("press", "cp -r models/repository ~/lineside-models"),
    Command("press", "lineside up --models ~/lineside-models"),
    Command("press", "lineside status", output=Output("models 7 of 7 ready")),
]
# `.ci/check` runs the first two itself, and the binary under test is installed already.
NOT_RUN = ["cargo run -- demo", "cargo test --workspace", "cargo install --path cli --locked"]


def commands_of(page):
    return [step for step in steps_of(page) if isinstance(step, Command)]


def is_in_check(page):
    """Each page starts machines of its own, so `just check` has only those that every reader follows."""
    return page.parent == MANUAL / "start"


def pages():
    manual = [page for page in sorted(MANUAL.rglob("*.md")) if page.parent.name != "tutorials" and page != PRODUCTION]
    for page in [Path(name) for name in os.environ.get("PAGES", "").split()] or [ROOT / "README.md", *manual]:
        if "```console\n" in page.read_text():
            yield pytest.param(page, id=f"{page.parent.name}/{page.stem}", marks=[] if is_in_check(page) else [pytest.mark.full])


@pytest.fixture(scope="module")
def furnish(tmp_path_factory):
    """Each machine has ONNX Runtime, and the packages' stand-in for the repository."""
    manual = tmp_path_factory.mktemp("manual")
    subprocess.run([sys.executable, "deploy/package/manual.py", manual], cwd=ROOT, check=True)
    cache = ROOT / "target/manual-cache"
    assert run("runtime", "install", settings={"LINESIDE_CACHE": str(cache)}).returncode == 0

    def furnish(terminal):
        terminal.environment["PWD"] = str(shutil.copytree(manual / "repository", terminal.home / "repository"))
        (terminal.home / ".cache/lineside").mkdir(parents=True)
        # Absent where the other tests found ONNX Runtime in a Python environment.
        (cache / "onnxruntime").mkdir(parents=True, exist_ok=True)
        (terminal.home / ".cache/lineside/onnxruntime").symlink_to(cache / "onnxruntime")

    return furnish


@pytest.mark.parametrize("page", list(pages()))
def test_examples_run(page, furnish):
    steps = [step for step in steps_of(page) if not (isinstance(step, Command) and step.text in NOT_RUN)]
    with reader(f"{BINARY.parent}:{Path(sys.executable).parent}", furnish) as anna:
        anna.follow(steps if page in ENTRY_PAGES else SETUP + steps)


def diagram():
    return re.findall(r"^## A gateway and two nodes\n.*?^## ", (ROOT / "README.md").read_text(), re.M | re.S)[0]


def test_the_diagram_of_readme_on_one_machine(furnish):
    def with_build(terminal):
        furnish(terminal)
        terminal.path("target").mkdir()
        terminal.path("target/debug").symlink_to(BINARY.parent)

    with reader("/nonexistent", with_build) as anna:
        anna.follow(parse(diagram()))
        addresses = re.findall(r"press-b +(\S+) +alive", "".join(anna.outputs))
        # Alone, it could have the default port.
        anna.follow([Command("press", "lineside node --data-dir ~/b"), Command("press", "lineside members --data-dir ~/b")])
        assert re.findall(r"press-b +(\S+)", anna.outputs[-1]) == addresses and not addresses[0].endswith(":7443")


@pytest.mark.full
def test_the_diagram_of_readme_on_three_machines(furnish):
    text = diagram().replace("$ kill -9 %2", "paint$ kill -9 %1").replace("%1 %3", "%1")
    for directory, machine in [("a", "paint"), ("b", "weld")]:
        start = rf'\$ (lineside node --data-dir ~/{directory} .*)"\$\((.*)\)"'
        text = re.sub(start, rf"$ \2\n{machine}$ \1ls1.…", text).replace(f"press-{directory}", machine)
    # The list is sorted by name.
    text = re.sub(r"(press .*\n)(paint .*\n)", r"\2\1", text)
    with reader(str(BINARY.parent), furnish) as anna:
        anna.follow(parse(text))


@pytest.mark.full
@pytest.mark.parametrize("source", ["status", "gateway --join ls1.… # exits with 78"])
def test_the_advice_to_a_member_that_started_without_a_token_leads_into_the_cluster(furnish, source):
    with reader(str(BINARY.parent), furnish) as anna:
        anna.follow(commands("$ lineside node &\nweld$ lineside gateway &"))
        warning = Output("… sees another cluster at 10.0.0.7:7443. … member.mdns = false")
        anna.follow([Command("weld", "lineside status || true", output=warning)])
        create, join = re.findall(r"`(lineside .*?)`", re.findall("sees another.*", anna.outputs[-1])[0])
        log = anna.terminal("weld").logs[0].read_text()
        assert join in log and "block multicast" not in log
        anna.follow(commands(f"$ {create}\nweld$ kill %1; wait"))
        if source != "status":
            anna.follow(commands(f"weld$ lineside {source}"))
            join = "lineside gateway --join TOKEN " + re.findall(r"--data-dir [^;\s]+", anna.outputs[-1])[-1]
        joined = Command("press", "lineside members", output=Output("weld … alive gateway …"))
        anna.follow([Command("weld", join.replace("TOKEN", "ls1.…")), joined])
        anna.follow(commands("$ if lineside status | grep 'another cluster'; then false; fi"))


def test_the_quickstart_has_the_setup_that_other_pages_assume():
    commands = [replace(command, output=None) for command in commands_of(QUICKSTART)]
    assert all(replace(command, output=None) in commands for command in SETUP)


def test_continuous_integration_runs_the_commands_of_readme():
    stages = re.findall(r"^stage .*", (ROOT / ".ci/check").read_text(), re.M)
    for command in NOT_RUN[:2]:
        assert command in [command.text for command in commands_of(ROOT / "README.md")]
        assert any(f'"{command}"' in stage for stage in stages)
