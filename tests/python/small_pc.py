"""Models, loads and meters for a node that shares its cores and its memory. Needs onnx."""

import json
import os
import re
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

import numpy as np
import onnx
from harness import ROOT, Member, Response
from numpy.typing import NDArray
from onnx import numpy_helper

MIB = 1 << 20
HEAD = '<ir_version: 8, opset_import: ["": 13, "ai.onnx.ml": 1, "com.microsoft": 1]>'


def save(repository: Path, name: str, model: onnx.ModelProto, settings: str = "", version: int = 1) -> None:
    """Adds a version, which a member sees whole or not at all."""
    (folder := repository / name / f".{version}").mkdir(parents=True)
    onnx.save(model, folder / "model.onnx")
    if settings:
        (repository / name / "model.toml").write_text(settings)
    folder.rename(folder.with_name(str(version)))


def spreading() -> onnx.ModelProto:
    """Returns the largest number of each row, for which it takes 8 KiB for each number."""
    return onnx.parser.parse_model(f"""{HEAD} spread (float[n, m] x) => (float[n] y)
        <int64[1] last = {{2}}, int64[3] shape = {{1, 1, 2048}}> {{
            column = Unsqueeze (x, last)
            wide = Expand (column, shape)
            y = ReduceMax <axes = [1, 2], keepdims = 0> (wide)
        }}""")


def multiplying(products: int) -> onnx.ModelProto:
    """Returns its input after so many matrix products, of a few milliseconds each."""
    steps = " ".join(f"m{step + 1} = MatMul (w, m{step})" for step in range(products))
    graph = f"net (float[1, 1] x) => (float[1, 1] y) {{ m0 = Mul (x, w) {steps} y = ReduceMax (m{products}) }}"
    model = onnx.parser.parse_model(HEAD + graph)
    model.graph.initializer.append(numpy_helper.from_array(np.eye(512, dtype="float32"), "w"))
    return model


def resnet50() -> onnx.ModelProto:
    """The light one of `just models`, with 97 MiB of random weights and any number of rows."""
    model, chance = onnx.load(ROOT / "models/real/resnet50/1/model.onnx"), np.random.default_rng(1)
    graph, model.ir_version = model.graph, 8
    values = {tensor.name: numpy_helper.to_array(tensor) for tensor in graph.initializer}
    for node in list(graph.node):
        if node.op_type == "ConstantOfShape":
            shape = values.pop(node.input[0])
            values[node.output[0]] = chance.random(shape, np.float32) / np.float32(np.prod(shape[1:]))
            graph.node.remove(node)
        elif node.op_type == "Reshape":
            values[node.input[1]] = np.array([-1, *values[node.input[1]][1:]])
    del graph.initializer[:], graph.input[1:], graph.value_info[:]
    graph.initializer.extend(numpy_helper.from_array(value, name) for name, value in values.items())
    for value in *graph.input, *graph.output:
        value.type.tensor_type.shape.dim[0].dim_param = "n"
    return model


def notes(count: int) -> list[str]:
    return [f"pump word{2 * at % 20_000} word{(2 * at + 1) % 20_000}" for at in range(count)]


def note_classifier() -> Any:
    """scikit-learn's usual classifier of texts, with 20,000 words."""
    from sklearn.feature_extraction.text import TfidfVectorizer
    from sklearn.linear_model import LogisticRegression
    from sklearn.pipeline import make_pipeline

    return make_pipeline(TfidfVectorizer(), LogisticRegression(tol=1e-8)).fit(notes(10_000), ["good", "worn"] * 5000)


def exported(classifier: Any) -> Any:
    from skl2onnx import to_onnx
    from skl2onnx.common.data_types import StringTensorType

    options = {type(classifier[0]): {"locale": "C.UTF-8"}}
    return to_onnx(classifier, initial_types=[("note", StringTensorType([None, 1]))], options=options)


def infer(member: Member, model: str, data: NDArray[np.float32], name: str = "x", key: str = "", timeout_s: int = 0) -> Response:
    """Sends a binary tensor. A `key` names its client."""
    tensor = {"name": name, "datatype": "FP32", "shape": data.shape, "parameters": {"binary_data_size": data.nbytes}}
    head = json.dumps({"inputs": [tensor]}).encode()
    headers = {"Inference-Header-Content-Length": str(len(head))} | ({"X-Api-Key": key} if key else {})
    headers |= {"X-Request-Timeout-Ms": str(1000 * timeout_s)} if timeout_s else {}
    return member.post(f"/v2/models/{model}/infer", head + data.tobytes(), headers)


@contextmanager
def repeating(send: Callable[[], Response], callers: int) -> Iterator[Counter[int]]:
    """Callers in a closed loop, which pause after a rejection. Counts their statuses."""
    done, lock, statuses = threading.Event(), threading.Lock(), Counter[int]()

    def repeat() -> None:
        while not done.is_set():
            status = send().status
            with lock:
                statuses[status] += 1
            done.wait(0 if status == 200 else 0.02)

    with ThreadPoolExecutor(callers) as threads:
        loops = [threads.submit(repeat) for _ in range(callers)]
        try:
            yield statuses
        finally:
            done.set()
    for loop in loops:
        loop.result()


def beside_flood(member: Member, model: str, timeout_s: int = 0) -> Counter[int]:
    """The statuses of 72 requests, four at a time, while another client floods the model `slow`."""
    one = np.ones((1, 1), np.float32)
    # Without a key: two unverified keys of one address get the same share in one start of 16.
    with repeating(lambda: infer(member, "slow", one, timeout_s=timeout_s), 48) as flood:
        member.wait_until(lambda: flood[503] > 100 and flood[200] > 20)
        with ThreadPoolExecutor(4) as threads:
            return Counter(threads.map(lambda _: infer(member, model, one, key="camera").status, range(72)))


@contextmanager
def busy_cores() -> Iterator[None]:
    """One busy program for each core. As children of this process, they are in its scheduling group."""
    with ExitStack() as stack:
        for _ in os.sched_getaffinity(0):
            loop = [sys.executable, "-c", "import time\nend = time.time() + 300\nwhile time.time() < end: pass"]
            stack.callback(stack.enter_context(subprocess.Popen(loop)).kill)
        yield


class SameGroupMember(Member):
    """Shares this process's scheduling group, which a session of its own would not."""

    def spawn(self) -> "SameGroupMember":
        with self.log_file.open("a") as log:
            self.popen = subprocess.Popen(self.command_line(), env=self.environment(), stdout=log, stderr=log)
        return self


def process_id(member: Member) -> int:
    assert member.popen
    return member.popen.pid


def mebibytes(pid: int, key: str, file: str = "status") -> float:
    """A figure of /proc, such as VmHWM, the peak of resident memory, or RssAnon, the private memory."""
    return sum(int(kib) for kib in re.findall(rf"(?m)^{key}:\s+(\d+)", Path(f"/proc/{pid}/{file}").read_text())) / 1024


@contextmanager
def sampling(pid: int) -> Iterator[list[float]]:
    """Samples the MiB of a process and its children together. A page that is mapped twice counts once."""
    done, samples = threading.Event(), list[float]()

    def sample() -> None:
        while not done.wait(0.01):
            with suppress(OSError):
                children = " ".join(file.read_text() for file in Path(f"/proc/{pid}/task").glob("*/children"))
                samples.append(sum(mebibytes(one, "Pss", "smaps_rollup") for one in [pid, *map(int, children.split())]))

    with ThreadPoolExecutor(1) as threads:
        sampler = threads.submit(sample)
        try:
            yield samples
        finally:
            done.set()
    sampler.result()
