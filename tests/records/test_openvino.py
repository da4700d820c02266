"""OpenVINO from its installation to its records. ONNX Runtime's Python package, on the CPU provider, is the reference."""

import json
import platform
import shutil
import subprocess
import sys

import numpy as np
import onnxruntime
import pytest
from harness import Member, copy_models, run
from line import CLASSES, CLASSIFIER, PROGRAM, TRAYS, Line, surfaces
from PIL import Image

pytestmark = pytest.mark.skipif(platform.machine() != "x86_64", reason="OpenVINO is for x86_64")

IMAGES = surfaces(*(f"{name}-{number:02}" for name in CLASSES for number in range(2)))
OPENVINO = '\n[execution]\nproviders = ["openvino", "cpu"]\n'
# As in docs/operations/openvino.md.
TOLERANCE = 1e-4
with open("/proc/cpuinfo") as cpuinfo:
    HAS_BF16 = "avx512bw" in cpuinfo.read()


def runtime(cache, *arguments):
    return run("runtime", *arguments, "--data-dir", cache / "data", binary=PROGRAM, settings={"LINESIDE_CACHE": str(cache)})


def version(cache):
    return json.loads(runtime(cache, "show", "--json").stdout)["version"]


@pytest.fixture(scope="module")
def cache(tmp_path_factory):
    cache = tmp_path_factory.mktemp("cache")
    done = runtime(cache, "install", "--provider", "openvino")
    assert done.returncode == 0 and "accelerator.conf" in done.stderr, done.stderr
    return cache


@pytest.fixture(scope="module")
def press(tmp_path_factory, cache):
    """`listed` and the pipeline's classifier run in FP32, `sorted` in bfloat16, and the others on the CPU provider."""
    home = tmp_path_factory.mktemp("openvino")
    press = Line(home)
    press.settings["LINESIDE_CACHE"] = str(cache)
    for model, more in [("listed", ""), ("surface-defects", ""), ("sorted", 'precision = "bf16"\n')]:
        with (home / "press-models" / model / "model.toml").open("a") as settings:
            settings.write(OPENVINO + more)
    with press:
        press.wait_for_models(press.recorded)
        yield press


def error(member, model):
    """The largest difference from the reference."""
    session, errors = onnxruntime.InferenceSession(CLASSIFIER), []
    for image in IMAGES.values():
        name, pixels = session.get_inputs()[0].name, np.asarray(Image.open(image).convert("L"), np.float32)[None, None] / 255
        tensor = {"name": name, "datatype": "FP32", "shape": pixels.shape, "data": pixels.ravel().tolist()}
        ours = np.array(member.call(f"/v2/models/{model}/infer", {"inputs": [tensor]})["outputs"][0]["data"])
        expected = session.run(None, {name: pixels})[0].ravel()
        errors.append((abs(ours - expected) / np.maximum(abs(expected), 1)).max())
    return max(errors)


def execution(member, model, images=IMAGES):
    member.inspect(model, images)
    return {(record["provider"], record["precision"]) for record in member.records("--model", model)}


def test_fp32_equals_the_cpu_provider_and_bfloat16_is_used_only_where_it_is_named(press):
    fp32 = error(press, "listed")
    assert fp32 < TOLERANCE
    assert (error(press, "sorted") > 10 * fp32) == HAS_BF16


def test_records_and_the_status_say_what_ran(press):
    assert execution(press, "listed") == {("openvino", "fp32")}
    assert execution(press, "sorted") == {("openvino", "bf16" if HAS_BF16 else "fp32")}
    assert execution(press, "tray-inspection", {"tray": TRAYS / "good.png"}) == {("cpu,openvino", "fp32")}
    assert {"provider": "openvino", "precision": "fp32"} in press.command("status")["execution"]
    assert "runs on  cpu (fp32), openvino (" in press.run("status").stdout
    assert b"lineside_execution" not in press.post("/v2/models/listed/predict", IMAGES["ok-00"].read_bytes()).body


def test_another_provider_is_compared_on_recorded_parts_and_never_falls_back(press, cache):
    def compare(*flags, settings=None):
        arguments = ["models", "compare", "compared", *flags, "--json", "--data-dir", press.data_dir]
        return run(*arguments, binary=PROGRAM, settings=settings)

    assert execution(press, "compared") == {("cpu", "fp32")}
    done = compare("--provider", "openvino", settings={"LINESIDE_CACHE": str(cache)})
    assert done.returncode == 0 and json.loads(done.stdout)["changes"] == [], done.stderr
    assert "version 1 on cpu (fp32)" in done.stdout and "version 1 on openvino (fp32)" in done.stdout
    for flags, remedy in [(["--provider", "openvino"], "install --provider openvino"), (["--precision", "bf16"], "only the")]:
        done = compare(*flags)
        assert done.returncode == 1 and "it would run on cpu in fp32" in done.stderr and remedy in done.stderr, done.stderr


def test_a_machine_that_joins_without_openvino_is_reported(press, tmp_path):
    models = copy_models(tmp_path / "models", [])
    shutil.copytree(press.data_dir.with_name("press-models") / "listed", models / "listed")
    weld = Member(tmp_path, "weld", role="node", models=models, binary=PROGRAM, settings={"LINESIDE__NODE__SHARE": "false"})
    weld.join_token = press.command("token", "create")["token"]
    with weld:
        expected = "listed version 1 runs with cpu (fp32) on weld; openvino (fp32) on press"
        press.wait_until(lambda: expected in press.run("status").stdout)


def test_it_is_installed_from_a_file_and_can_be_left_again(tmp_path):
    platform_flags = ["--only-binary", ":all:", "--python-version", "3.12", "--platform", "manylinux_2_28_x86_64"]
    download = [sys.executable, "-m", "pip", "download", "--quiet", "--no-deps", *platform_flags, "--dest", tmp_path]
    subprocess.run([*download, "onnxruntime-openvino==1.24.1"], check=True)
    (wheel,) = tmp_path.glob("*.whl")
    damaged, cache = tmp_path / "damaged", tmp_path / "cache"
    damaged.write_bytes(bytes(wheel.stat().st_size))
    for flags in [["--from", wheel], *(["--provider", "openvino", "--from", file] for file in [damaged, tmp_path / "none"])]:
        done = runtime(cache, "install", *flags)
        assert done.returncode == 1 and f"{flags[-1]} is not onnxruntime" in done.stderr, done.stderr
    assert runtime(cache, "install", "--provider", "openvino", "--from", wheel).returncode == 0
    assert version(cache) == "1.24.1"
    assert runtime(cache, "install", "--provider", "cpu").returncode == 0
    assert version(cache) != "1.24.1"
