"""What batching and splitting gain, against another build: `just bench rows`. Needs two cores, taskset and `just models`.

Both builds run side by side with default settings, and take turns.
"""

import argparse
import json
import os
import selectors
import signal
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path

import chunks
import cv2
import numpy as np
import onnx
from harness import ROOT, Member, copy_models
from latency import Caller, Spread, alternate
from latency_cases import add_model, photograph, post
from latency_rounds import median_ms
from onnx import helper
from pipeline import image_request
from pipeline_models import add_detector, inspection

RATIO_MIN = 0.95
CLIENTS, REQUESTS = 64, 10_000
TREES, DEPTH, COLUMNS, TABLE_ROWS = 300, 6, 16, 20_000
JSON = "Content-Type: application/json"


def add_trees(models: Path) -> None:
    """A regressor of random trees, as deep as XGBoost makes them."""
    chance, size = np.random.default_rng(1), 2 ** (DEPTH + 1) - 1
    trees, nodes = np.divmod(np.arange(TREES * size), size)
    is_leaf = nodes >= size // 2
    lists = {
        "nodes_treeids": trees,
        "nodes_nodeids": nodes,
        "nodes_featureids": chance.integers(0, COLUMNS, len(nodes)),
        "nodes_values": chance.random(len(nodes)),
        "nodes_modes": np.where(is_leaf, "LEAF", "BRANCH_LT"),
        "nodes_truenodeids": np.where(is_leaf, 0, 2 * nodes + 1),
        "nodes_falsenodeids": np.where(is_leaf, 0, 2 * nodes + 2),
        "target_treeids": trees[is_leaf],
        "target_nodeids": nodes[is_leaf],
        "target_ids": 0 * nodes[is_leaf],
        "target_weights": chance.random(int(is_leaf.sum())),
    }
    attributes = {name: values.tolist() for name, values in lists.items()}
    node = helper.make_node("TreeEnsembleRegressor", ["x"], ["y"], domain="ai.onnx.ml", n_targets=1, **attributes)
    x = helper.make_tensor_value_info("x", onnx.TensorProto.FLOAT, [None, COLUMNS])
    y = helper.make_tensor_value_info("y", onnx.TensorProto.FLOAT, [None, 1])
    graph, opsets = helper.make_graph([node], "trees", [x], [y]), [helper.make_opsetid("ai.onnx.ml", 3)]
    onnx.save(helper.make_model(graph, ir_version=8, opset_imports=opsets), models / "trees.onnx")


def mlp_ms(member: Member) -> float:
    """The time for all requests of clients in a closed loop."""
    row = np.ones(784, np.float32).tobytes()
    x = {"name": "x", "datatype": "FP32", "shape": [1, 784], "parameters": {"binary_data_size": len(row)}}
    head = json.dumps({"inputs": [x], "parameters": {"binary_data_output": True}}).encode()
    request = post("/v2/models/mlp/infer", head + row, f"Inference-Header-Content-Length: {len(head)}")
    with ExitStack() as stack, selectors.DefaultSelector() as selector:
        callers = [stack.enter_context(closing(Caller(member, request))) for _ in range(CLIENTS)]
        start, done = time.perf_counter(), 0
        for caller in callers:
            selector.register(caller.connection, selectors.EVENT_READ, caller)
            caller.connection.sendall(request)
        while done < REQUESTS:
            for key, _ in selector.select():
                key.data.response()
                done += 1
                if done + CLIENTS <= REQUESTS:
                    key.data.connection.sendall(request)
        return 1000 * (time.perf_counter() - start)


def request_ms(request: bytes, member: Member) -> float:
    with closing(Caller(member, request)) as call:
        return median_ms(call)


def many_texts_ms(gateway: Member) -> float:
    seconds, status, response = chunks.embed(gateway, chunks.body(chunks.TEXTS))
    assert status == 200, response
    return 1000 * seconds


def cases() -> dict[str, Callable[[Member], float]]:
    texts = json.loads(chunks.body(64))
    table = json.dumps(np.random.default_rng(1).random((TABLE_ROWS, COLUMNS)).round(3).tolist())
    requests = {
        "64 texts, quantised MiniLM": post("/v1/embeddings", json.dumps(texts).encode(), JSON),
        "64 texts, a small BERT": post("/v1/embeddings", json.dumps(texts | {"model": "text-embedding"}).encode(), JSON),
        f"{TABLE_ROWS:,} rows, {TREES} boosted trees": post("/v2/models/trees/predict", table.encode(), JSON),
        "Detector, 8 crops for SqueezeNet": image_request("inspection", cv2.imencode(".jpg", photograph())[1].tobytes()),
    }
    return {f"MLP, {CLIENTS} clients": mlp_ms} | {name: partial(request_ms, request) for name, request in requests.items()}


def compare(case: str, measure: Callable[[Member], float], members: list[Member], pairs: int) -> None:
    # The first pair warms up.
    times = alternate(partial(measure, members[0]), partial(measure, members[1]), 1 + pairs)[1:]
    rate = Spread.of([theirs / ours for ours, theirs in times])
    ours_ms, theirs_ms = (statistics.median(side) for side in zip(*times, strict=True))
    verdict = "met" if rate.median >= RATIO_MIN else "**missed**"
    print(f"| {case} | {rate} | {ours_ms:.1f} | {theirs_ms:.1f} | {RATIO_MIN}: {verdict} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("peer", type=Path, help="an optimised build of another version")
    parser.add_argument("--lineside", type=Path, default=ROOT / "target/release/lineside", help="an optimised build")
    parser.add_argument("--pairs", type=int, default=10, help="pairs of rounds per case")
    arguments = parser.parse_args()
    binaries, cores = {"ours": arguments.lineside.resolve(), "peer": arguments.peer.resolve()}, sorted(os.sched_getaffinity(0))
    # The members run in sessions of their own, so only leaving their `with` blocks stops them.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    print("| Case | Rate / peer's | This build, ms | Peer, ms | Target |\n" + "|---" * 5 + "|")
    with tempfile.TemporaryDirectory() as directory:
        home = Path(directory)
        models = copy_models(home / "models", ["mlp", chunks.MODEL, "text-embedding"])
        add_model(models, "squeezenet")
        add_detector(models)
        add_trees(models)
        (models / "inspection.toml").write_text(inspection("squeezenet"))
        with ExitStack() as stack:
            members = []
            # One after the other, since each measures its models at load.
            for name, binary in binaries.items():
                members.append(stack.enter_context(Member(home, name, models=models, binary=binary)))
                members[-1].wait_for_models(["mlp", chunks.MODEL, "text-embedding", "trees", "inspection"])
            for case, measure in cases().items():
                compare(case, measure, members, arguments.pairs)
        with ExitStack() as stack:
            models, cores = copy_models(home / "texts", [chunks.MODEL]), [cores[0], cores[-1]]
            clusters = (chunks.cluster(home / f"{name}-cluster", cores, models, binary) for name, binary in binaries.items())
            gateways = [stack.enter_context(cluster) for cluster in clusters]
            time.sleep(chunks.SLOW_START_S)
            compare(f"{chunks.TEXTS:,} texts on two nodes", many_texts_ms, gateways, arguments.pairs)


if __name__ == "__main__":
    main()
