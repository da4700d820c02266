"""WebAssembly modules in a real member: the guide's example, alone and as a step, and modules that misbehave."""

import json
import os
import random
import re
import subprocess
import sys
from pathlib import Path

import pytest
from harness import BINARY, ROOT, Member, copy_models, random_seed, wait_until

GUIDE = (ROOT / "docs/guides/webassembly.md").read_text()
BUILD, CALL = re.findall(r"```sh\n(.*?)```", GUIDE, re.S)
DECLARATION, PIPELINE = re.findall(r"```toml\n(.*?)```", GUIDE, re.S)
EXAMPLE = ROOT / "node/wasm/example"
TRAYS = ROOT / "models/samples/tray-inspection"

FAULTY = """[wasm]
inputs = [{ name = "order", datatype = "UINT32", shape = [2] }]
outputs = [{ name = "value", datatype = "UINT32", shape = [1] }]
"""
COUNT, LOOP, RECURSE, GROW, TRAP, LIE = range(6)


def shell(script, home):
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    environment = {**os.environ, "HOME": str(home), "PATH": path, "ZIG_GLOBAL_CACHE_DIR": str(ROOT / "target/zig-cache")}
    return subprocess.run(["bash", "-ec", script], cwd=ROOT, env=environment, check=True, stdout=subprocess.PIPE).stdout


@pytest.fixture(scope="module")
def member(tmp_path_factory):
    home = tmp_path_factory.mktemp("wasm")
    models = copy_models(home / "lineside-models", ["part-finder"])
    shell(BUILD, home)
    (models / "tray-spacing.toml").write_text(PIPELINE)

    compiler = re.search(r"python3 .*?--no-entry", BUILD)
    assert compiler
    for name, source, flags, settings in [
        ("faulty", "tests/wasm/faulty.c", "", FAULTY + "fuel_max = 100_000_000_000\n"),
        ("frugal", "tests/wasm/faulty.c", "", FAULTY + "fuel_max = 100_000\n"),
        ("wide-spacing", EXAMPLE / "spacing.c", "-DGAP_MIN=30", DECLARATION),
    ]:
        shell(f"{compiler[0]} -Wall -Wextra -Werror -I {EXAMPLE} {flags} {source} -o {models / name}.wasm", home)
        (models / f"{name}.toml").write_text(settings)
    (models / "tray-wide.toml").write_text(PIPELINE.replace('"spacing"', '"wide-spacing"'))

    with Member(home, models=models, binary=os.environ.get("BINARY") or BINARY) as member:
        member.wait_for_models(["spacing", "faulty", "frugal", "tray-spacing", "tray-wide"])
        yield member


def infer(member, model, name, datatype, shape, data, headers=None):
    body = {"inputs": [{"name": name, "datatype": datatype, "shape": shape, "data": data}]}
    return member.post(f"/v2/models/{model}/infer", body, headers)


def order(member, action, number=0, model="faulty", headers=None):
    return infer(member, model, "order", "UINT32", [2], [action, number], headers)


def outputs(response):
    assert response.status == 200, response
    return {output["name"]: output["data"] for output in response.json()["outputs"]}


def test_the_guide_s_example_works_alone(member, tmp_path):
    assert DECLARATION in (EXAMPLE / "model.toml").read_text()
    response = json.loads(shell(CALL.replace("localhost:8080", member.http), tmp_path))
    assert (response["ok"], response["crowded"]) == (False, [0, 1])


@pytest.mark.parametrize("count", [0, 1, 5, 100])
def test_the_rule_equals_the_same_rule_in_python(member, count):
    chance = random.Random(random_seed() + count)
    corners = [(chance.randrange(500), chance.randrange(500)) for _ in range(count)]
    boxes = [[x, y, x + chance.randrange(30), y + chance.randrange(30)] for x, y in corners]
    gap = lambda a, b: max(a[0] - b[2], b[0] - a[2], a[1] - b[3], b[1] - a[3])
    crowded = [i for i, a in enumerate(boxes) if any(gap(a, b) < 8 for j, b in enumerate(boxes) if i != j)]
    response = infer(member, "spacing", "boxes", "FP32", [count, 4], [edge for box in boxes for edge in box])
    assert outputs(response) == {"ok": [not crowded], "crowded": crowded}


def test_the_module_s_own_error_reaches_the_caller(member):
    response = infer(member, "spacing", "boxes", "FP32", [1, 4], [9, 0, 1, 1])
    assert response.status != 200 and b"a box is not left, top, right, bottom" in response.body, response


@pytest.mark.parametrize(
    ("pipeline", "tray", "verdict"), [("spacing", "good", "OK"), ("wide", "good", "NOK"), ("spacing", "empty", "NOK")]
)
def test_the_rule_decides_a_pipeline_s_verdict(member, pipeline, tray, verdict):
    prediction = member.call(f"/v2/models/tray-{pipeline}/predict", (TRAYS / f"{tray}.png").read_bytes())
    assert prediction["verdict"] == verdict, prediction
    assert [step["state"] for step in prediction["steps"]] == ["done", "done"]


def test_a_long_loop_does_not_overflow_the_node_s_stack(member):
    """With tail calls that the compiler did not make, each instruction would take some of the thread's 2 MiB."""
    rounds, value = 200_000, 0
    for i in range(rounds):
        value = (value + i) * 1664525**2 % 2**32
    # An unoptimised interpreter on a busy machine needs more than the default timeout.
    response = order(member, COUNT, rounds, headers={"X-Request-Timeout-Ms": "60000"})
    assert outputs(response) == {"value": [value]}


def test_an_endless_loop_ends_at_the_deadline_and_frees_its_session(member):
    # The gateway's 504 can arrive before the node has freed the session. Until then the node rejects short requests.
    def once_admitted(action, headers=None):
        def admitted():
            response = order(member, action, headers=headers)
            return None if response.status == 503 and response.json()["code"] == "BUSY" else response

        return wait_until(admitted)

    # One more than the model has sessions.
    for _ in range((os.cpu_count() or 1) + 1):
        assert once_admitted(LOOP, {"X-Request-Timeout-Ms": "100"}).status == 504
    assert outputs(once_admitted(COUNT)) == {"value": [0]}


@pytest.mark.parametrize(
    ("model", "action", "number", "reason"),
    [
        ("frugal", LOOP, 0, "used up its 100000 units of fuel"),
        ("faulty", RECURSE, 0, "call stack is exhausted"),
        ("faulty", GROW, 0, "raise wasm.memory_bytes_max"),
        ("faulty", TRAP, 0, "unreachable"),
        ("faulty", LIE, 2**32 - 2, "outside the module's memory"),
    ],
)
def test_a_module_that_misbehaves_fails_only_its_own_request(member, model, action, number, reason):
    error = order(member, action, number, model).json()
    assert error["code"] == "INFERENCE_FAILED" and reason in error["error"], error
    assert outputs(order(member, COUNT, model=model)) == {"value": [0]}
