"""A pipeline of `lineside up` against a script and against a client: `just bench pipeline`. Takes about two minutes.

The pipeline detects eight parts in a 5 MP JPEG, and classifies each crop of about 420 x 460 pixels. The detector has YOLOv8n's
input, output and cost, with random weights, and a constant supplies the boxes. The script does the same with OpenCV and ONNX
Runtime on all cores, and the tuned one sets `session.force_spinning_stop`. The client calls the two models of the same member
itself: it decodes the image too, and sends each crop as a JPEG.

A step's cost is a tenth of the difference between chains of 11 and 1 steps of `add`. The WebAssembly modules are 20 copies of
the example, each loaded on demand by its first request.
"""

import argparse
import json
import multiprocessing
import os
import signal
import sys
import tempfile
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

import cv2
import latency_rounds as rounds
import numpy as np
import pipeline_wasm
from harness import ROOT, Member, copy_models
from latency import Caller, Row, Spread, alternate, null_pair, row, serve
from latency_cases import photograph, post
from pipeline_models import DETECTOR, PARTS, add_detector, chain, crops, inspect_image, inspection

# By model: its name in the table, and the most that Lineside's time may be of the script's and of the client's.
CLASSIFIERS = {"squeezenet": ("SqueezeNet", 0.9, 0.6), "resnet50": ("ResNet-50", None, None)}
# With default options, the threads of one session keep spinning while the other session runs.
SCRIPTS = {"script": {}, "tuned script": {"session.force_spinning_stop": "1"}}
# Returns its input, so it shows whether both sides cut the same crops. The classifiers' weights are constants.
PIXELS = "pixels-linear"
# In units of the model's input, where one of 255 grey levels is 0.017. JPEG decoders differ by a level or two.
PIXEL_DIFFERENCE_MAX = 0.02
CHAIN_STEPS = 11
STEP_MS_MAX, START_MS_MAX, MODULE_MB_MAX = 0.2, 50, 3


def image_request(model: str, file: bytes) -> bytes:
    return post(f"/v2/models/{model}/predict", file, "Content-Type: application/octet-stream")


def results(body: memoryview) -> list[Any]:
    return [box["results"]["state"] for box in json.loads(bytes(body))["boxes"]]


def best_scores(predictions: list[Any]) -> list[list[float]]:
    return [[prediction["labels"][0]["score"]] for prediction in predictions]


def by_client(call: Caller, classifier: str, file: bytes, detect: bytes) -> list[Any]:
    """The calls of a client without pipelines, one after the other. It sends each crop as a JPEG."""
    call.request = detect
    boxes = [box["box"] for box in json.loads(bytes(call()))["boxes"]]
    predictions = []
    for crop in crops(cv2.imdecode(np.frombuffer(file, np.uint8), cv2.IMREAD_COLOR), boxes):
        call.request = image_request(classifier, cv2.imencode(".jpg", crop)[1].tobytes())
        predictions.append(json.loads(bytes(call())))
    return predictions


def check(what: str, ours: Any, theirs: Any, difference_max: float) -> None:
    if not (len(ours) == len(theirs) == PARTS and abs(np.array(ours) - theirs).mean(-1).max() <= difference_max):
        sys.exit(f"error: Lineside and {what} give different results")


def inspections(member: Member, models: Path, pairs: int) -> Iterator[Row]:
    """Checks that all three give the same result, which also warms them up, and times them."""
    file = cv2.imencode(".jpg", photograph())[1].tobytes()
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as script:

        def start(classifier: str, config: dict[str, str]) -> Any:
            return script.submit(rounds.start_script, partial(inspect_image, models, classifier, file, config)).result()

        def script_ms() -> float:
            return script.submit(rounds.script_ms).result()

        expected = start(PIXELS, {})
        with closing(Caller(member, image_request(f"with-{PIXELS}", file))) as call:
            check("the script", [crop["embedding"] for crop in results(call())], expected, PIXEL_DIFFERENCE_MAX)
        for classifier, (name, script_target, client_target) in CLASSIFIERS.items():
            case, request = f"Detector, {PARTS} crops for {name}", image_request(f"with-{classifier}", file)
            with closing(Caller(member, request)) as call:
                ours, pipeline_ms = best_scores(results(call())), partial(rounds.median_ms, call)
                for peer, config in SCRIPTS.items():
                    check("the script", ours, start(classifier, config).max(1, keepdims=True), 1e-4)
                    yield row(case, peer, alternate(pipeline_ms, script_ms, pairs), script_target)
                with closing(Caller(member, b"")) as other:
                    client = partial(by_client, other, classifier, file, image_request(DETECTOR, file))
                    check("the client", ours, best_scores(client()), 1e-4)
                    yield row(case, "client", alternate(pipeline_ms, partial(rounds.median_ms, client), pairs), client_target)


def step_ms(member: Member, pairs: int) -> Spread:
    """What each further step of a chain costs, its run of `add` included."""
    body = json.dumps({"inputs": [{"name": name, "datatype": "FP32", "shape": [1], "data": [1]} for name in "ab"]}).encode()
    short, long = (Caller(member, post(f"/v2/models/chain-{steps}/infer", body, "Accept: */*")) for steps in (1, CHAIN_STEPS))
    with closing(short), closing(long):
        assert json.loads(bytes(long()))["outputs"][0]["data"] == [1 + CHAIN_STEPS]
        times = alternate(partial(rounds.median_ms, long), partial(rounds.median_ms, short), pairs)
    return Spread.of([(long_ms - short_ms) / (CHAIN_STEPS - 1) for long_ms, short_ms in times])


def figure(name: str, value: object, is_met: bool, target: str) -> None:
    print(f"| {name} | {value} | {target} | {'met' if is_met else '**missed**'} |", flush=True)


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--lineside", type=Path, default=ROOT / "target/release/lineside", help="an optimised build")
    parser.add_argument("--onnxruntime", type=Path, help="the library for Lineside; by default it is searched for")
    parser.add_argument("--only", choices=["images", "steps", "wasm"], action="append", help="can be given several times")
    parser.add_argument("--pairs", type=int, default=5, help="pairs of rounds per case")
    arguments = parser.parse_args()
    if arguments.pairs < 1:
        parser.error("--pairs must be at least 1")
    if not arguments.lineside.is_file():
        parser.error(f"{arguments.lineside} is missing: build it with `cargo build --release -p lineside`")
    return arguments


def main() -> None:
    arguments = parse_arguments()
    parts = arguments.only or ["images", "steps", "wasm"]
    # The member runs in a session of its own, so only leaving its `with` block stops it.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    # Lineside sets this itself, and does without huge pages if it finds it set.
    os.environ.pop("ORT_DISABLE_TELEMETRY", None)
    with tempfile.TemporaryDirectory() as directory:
        home = Path(directory)
        models = copy_models(home / "models", ["add"])
        add_detector(models)
        pipelines = {f"with-{model}": inspection(model) for model in [*CLASSIFIERS, PIXELS]}
        pipelines |= {f"chain-{steps}": chain(steps) for steps in (1, CHAIN_STEPS)}
        for name, text in pipelines.items():
            (models / f"{name}.toml").write_text(text)
        with serve(home, {*CLASSIFIERS, PIXELS}, arguments.lineside.resolve(), arguments.onnxruntime) as member:
            member.wait_for_models(pipelines)
            if "images" in parts:
                print("| 5 MP JPEG | peer | Lineside's time / peer's | Lineside, ms | peer, ms | target | |\n" + "|---" * 7 + "|")
                for measured in inspections(member, models, arguments.pairs):
                    print(measured, flush=True)
                print(null_pair(member, arguments.pairs), end="\n\n")
            if parts != ["images"]:
                print("| measurement | result | target | |\n" + "|---" * 4 + "|")
            if "steps" in parts:
                step = step_ms(member, arguments.pairs)
                figure("A further step, ms", step, step.median < STEP_MS_MAX, f"< {STEP_MS_MAX}")
        if "wasm" in parts:
            start, megabytes = pipeline_wasm.measure(home / "wasm", arguments.lineside.resolve(), arguments.onnxruntime)
            figure("WebAssembly: load and first response, ms", start, start.median < START_MS_MAX, f"< {START_MS_MAX}")
            figure("WebAssembly: memory per module, MB", f"{megabytes:.2f}", megabytes < MODULE_MB_MAX, f"< {MODULE_MB_MAX}")


if __name__ == "__main__":
    main()
