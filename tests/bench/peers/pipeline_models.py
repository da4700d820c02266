"""The models and pipelines of pipeline.py, and the script that does the same without a server."""

import math
from collections.abc import Iterator
from pathlib import Path

import cv2
import numpy as np
import onnx
from latency_scripts import MEAN, SIDE, STD, Floats, Work, onnx_runtime
from numpy.typing import NDArray
from onnx import helper, numpy_helper

DETECTOR = "detector"
INPUT_SIDE, LABELS, PARTS = 640, 80, 8
THRESHOLD, IOU_MAX = 0.25, 0.45
# By stride: the channels, and the number of convolutions. That is 8.7 GFLOP and 3.3 million weights, like YOLOv8n.
STAGES = {2: (16, 1), 4: (32, 2), 8: (64, 7), 16: (128, 7), 32: (256, 4)}
HEAD_STRIDES = [8, 16, 32]
# Candidates that suppression reduces to one box, as a trained detector gives them.
DUPLICATES = 10


def add_detector(models: Path) -> None:
    """A network with YOLOv8n's input, output and cost. Its weights are random, so a constant supplies the boxes."""
    chance = np.random.default_rng(1)
    nodes: list[onnx.NodeProto] = []
    weights: list[onnx.TensorProto] = []

    def node(operator: str, *inputs: str | NDArray[np.generic], **attributes: int | list[int]) -> str:
        names = [given if isinstance(given, str) else f"w{len(nodes)}_{at}" for at, given in enumerate(inputs)]
        weights.extend(
            numpy_helper.from_array(given, name) for given, name in zip(inputs, names, strict=True) if not isinstance(given, str)
        )
        nodes.append(helper.make_node(operator, names, [f"t{len(nodes)}"]))
        nodes[-1].attribute.extend(helper.make_attribute(*pair) for pair in attributes.items())
        return str(nodes[-1].output[0])

    def kernel(*shape: int) -> Floats:
        return (chance.standard_normal(shape) * math.sqrt(2 / math.prod(shape[1:]))).astype(np.float32)

    x, depth, heads = "images", 3, []
    for stride, (channels, count) in STAGES.items():
        for step in [2] + [1] * (count - 1):
            x, depth = node("Conv", x, kernel(channels, depth, 3, 3), pads=[1] * 4, strides=[step] * 2), channels
            x = node("Mul", x, node("Sigmoid", x))
        if stride in HEAD_STRIDES:
            heads.append(node("Reshape", node("Conv", x, kernel(4 + LABELS, depth, 1, 1)), np.array([1, 4 + LABELS, -1])))
    noise = node("Mul", node("Sigmoid", node("Concat", *heads, axis=2)), np.array(1e-3, np.float32))
    boxes = candidates()
    output = helper.make_tensor_value_info(node("Add", noise, boxes), onnx.TensorProto.FLOAT, boxes.shape)
    images = helper.make_tensor_value_info("images", onnx.TensorProto.FLOAT, [1, 3, INPUT_SIDE, INPUT_SIDE])
    graph = helper.make_graph(nodes, DETECTOR, [images], [output], weights)
    (models / DETECTOR / "1").mkdir(parents=True)
    onnx.save(
        helper.make_model(graph, ir_version=8, opset_imports=[helper.make_opsetid("", 17)]), models / DETECTOR / "1/model.onnx"
    )
    labels = [f"part {index}" for index in range(LABELS)]
    settings = f'[predict]\nboxes = "yolov8"\nresize = "fit"\nscale = 0.003921569\nlabels = {labels}\n'
    (models / DETECTOR / "model.toml").write_text(settings)


def candidates() -> Floats:
    """Two rows of four parts, each of about 420 x 460 pixels of the image."""
    rows = np.zeros((1, 4 + LABELS, sum((INPUT_SIDE // stride) ** 2 for stride in HEAD_STRIDES)), np.float32)
    for at in range(PARTS * DUPLICATES):
        part, shift = divmod(at, DUPLICATES)
        rows[0, :5, 100 * at] = [95 + 150 * (part % 4) + shift, 220 + 200 * (part // 4), 110, 120, 0.9 - 0.01 * (part + shift)]
    return rows


def inspection(classifier: str) -> str:
    return f'[[steps]]\nname = "parts"\nmodel = "{DETECTOR}"\n[[steps]]\nname = "state"\nmodel = "{classifier}"\ncrop = "parts"\n'


def chain(steps: int) -> str:
    """Steps of `add`, each of which waits for the one before."""
    sources = ["input.a", *(f"s{step}.sum" for step in range(steps))]
    step = '[[steps]]\nname = "s{}"\nmodel = "add"\ninputs = {{ a = "{}", b = "input.b" }}\n'
    return "".join(step.format(*pair) for pair in enumerate(sources[:-1])) + f'[outputs]\nsum = "{sources[-1]}"\n'


def crops(image: NDArray[np.uint8], boxes: list[list[float]]) -> Iterator[NDArray[np.uint8]]:
    return (image[math.floor(top) : math.ceil(bottom), math.floor(left) : math.ceil(right)] for left, top, right, bottom in boxes)


def inspect_image(models: Path, classifier: str, file: bytes, config: dict[str, str]) -> Work:
    """What a user would write with OpenCV and ONNX Runtime. Its result has the classifier's output for each crop."""
    detect, classify = onnx_runtime(models / DETECTOR, config), onnx_runtime(models / classifier, config)
    mean, std = np.array(MEAN, np.float32), np.array(STD, np.float32)

    def find(image: NDArray[np.uint8]) -> list[list[float]]:
        size = np.array(image.shape[1::-1])
        resized = (size * INPUT_SIDE / size.max()).round().astype(int)
        before, after = (INPUT_SIDE - resized) // 2, (INPUT_SIDE - resized + 1) // 2
        square = cv2.resize(image, resized)
        square = cv2.copyMakeBorder(square, before[1], after[1], before[0], after[0], cv2.BORDER_CONSTANT, value=[114] * 3)
        [rows] = detect(cv2.dnn.blobFromImage(square, 1 / 255, swapRB=True))
        scores = rows[4:].max(0)
        rows, scores = rows[:, scores >= THRESHOLD].T, scores[scores >= THRESHOLD]
        corners, sides = rows[:, :2] - rows[:, 2:4] / 2, rows[:, 2:4]
        kept = cv2.dnn.NMSBoxesBatched(np.hstack([corners, sides]), scores, rows[:, 4:].argmax(1), THRESHOLD, IOU_MAX)
        return list(np.hstack([(corner[kept] - before) * size / resized for corner in (corners, corners + sides)]).round(2))

    def judge(crop: NDArray[np.uint8]) -> Floats:
        pixels = cv2.cvtColor(cv2.resize(crop, (SIDE, SIDE)), cv2.COLOR_BGR2RGB).astype(np.float32)
        return classify(((pixels / 255 - mean) / std).transpose(2, 0, 1)[None]).ravel()

    def inspect() -> Floats:
        image = cv2.imdecode(np.frombuffer(file, np.uint8), cv2.IMREAD_COLOR)
        return np.array([judge(crop) for crop in crops(image, find(image))])

    return inspect
