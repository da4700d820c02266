"""tray-inspection, the sample pipeline: `part-finder` finds the parts on a tray, and `surface-defects` judges each.

`part-finder` is not trained. Parts are light, upright rectangles on a dark tray, so it looks for their top left corners,
and follows the two edges of each to their ends.
"""

from collections.abc import Sequence
from typing import TypedDict

import numpy as np
from numpy.random import Generator
from onnx import TensorProto

from . import parts, png, surface
from .arrays import Pixels
from .graph import Graph, tensor
from .places import SAMPLES, SERVED, Model, classify, model_file, write, write_json

FINDER, PIPELINE = "part-finder", "tray-inspection"

SIDE = 256
# More than `max_boxes`, so that a tray with too many parts is reported as truncated.
CANDIDATES = 256
# A corner is a square of part with three such squares of tray around it.
CORNER = 3
# Up to two wrong pixels around a corner.
THRESHOLD = 0.7
# Gray values: of the tray, and from which a pixel belongs to a part. That lies between two bytes, clear of rounding.
TRAY, PART_MIN = 0.06, 0.198

COLUMNS, ROWS, GAP = 3, 2, 16
COUNT = COLUMNS * ROWS

# What lies in each pocket, row by row.
TRAYS: dict[str, list[str | None]] = {
    "good": ["ok"] * COUNT,
    "scratched": ["ok", "ok", "ok", "ok", "scratch", "ok"],
    "mixed": ["dent", "ok", "stain", "ok", "ok", "crack"],
    "incomplete": ["ok", "ok", None, "ok", "ok", "ok"],
    "empty": [None] * COUNT,
}

SETTINGS = {
    FINDER: f"""\
# part-finder finds light, upright parts on a dark tray.

[predict]
channels = "gray"
resize = "fit"
pad = [0, 0, 0]
filter = "bilinear"
scale = 0.003921569
boxes = "xyxy"
boxes_output = "boxes"
scores_output = "scores"
labels = ["part"]
threshold = {THRESHOLD}
nms = 0.45
max_boxes = 200

# From `lineside models limits`, with 100 good trays.
[predict.image_check]
min_brightness = 71.7
max_brightness = 115.0
min_contrast = 34.2
min_sharpness = 18.2
""",
    PIPELINE: f"""\
# tray-inspection is a pipeline. A tray passes with exactly {COUNT} parts, all without a defect.

[[steps]]
name = "parts"
model = "{FINDER}"

[[steps]]
name = "surface"
model = "{surface.NAME}"
crop = "parts"

[verdict]
require = [{{ step = "parts", count = {COUNT} }}, {{ step = "surface", labels = ["ok"], count = {COUNT} }}]
""",
}


class Part(TypedDict):
    box: list[int]
    label: str


class Inspection(TypedDict):
    verdict: str
    parts: list[Part]


def make() -> None:
    for name, text in SETTINGS.items():
        write(SERVED / name / "model.toml", text)
    write(model_file(SERVED, FINDER), finder())
    chance = np.random.default_rng(5)
    images = []
    for name, labels in TRAYS.items():
        picture = render(labels, chance)
        write(SAMPLES / PIPELINE / f"{name}.png", png.encode(picture))
        images.append({"file": f"{name}.png", **inspect(picture)})
    write_json(SAMPLES / PIPELINE / "labels.json", {"classes": parts.CLASSES}, "images", images)


def finder() -> bytes:
    graph = Graph()
    one, side = graph.constant("one", np.int64(1)), graph.constant("side", np.int64(SIDE))
    last = graph.constant("last", np.array([1]))
    is_part = graph.node("Greater", ["image", graph.constant("part_min", np.float32(PART_MIN))], "is_part")
    mask = graph.node("Cast", [is_part], "mask", to=TensorProto.FLOAT)

    template = np.full((1, 1, 2 * CORNER, 2 * CORNER), -1, np.float32)
    template[..., CORNER:, CORNER:] = 1
    pads = [CORNER, CORNER, CORNER - 1, CORNER - 1]
    match = graph.node("Conv", [mask, graph.constant("template", template)], "match", pads=pads)
    match = graph.node("Div", [graph.node("Relu", [match], "positive"), graph.constant("full", np.float32(CORNER**2))], "share")
    match = graph.node("Reshape", [match, graph.constant("flat", np.array([-1]))], "shares")
    graph.node("TopK", [match, graph.constant("candidates", np.array([CANDIDATES]))], "scores")
    graph.nodes[-1].output.append("corner")
    # Boxes stay one pixel inside their parts, so that no crop shows the tray, however coarse the input's pixels are.
    left = graph.node("Add", [graph.node("Mod", ["corner", side], "corner_x"), one], "left")
    top = graph.node("Add", [graph.node("Div", ["corner", side], "corner_y"), one], "top")

    plane = graph.node("Reshape", [mask, graph.constant("square", np.array([SIDE, SIDE]))], "plane")
    # A rim of tray ends a part that touches the image's edge.
    rows = graph.node("Pad", [plane, graph.constant("rim", np.array([0, 0, 1, 1]))], "rows")
    columns = graph.node("Transpose", [rows], "columns")
    positions = graph.constant("positions", np.arange(SIDE + 1))

    def end(lines: str, line: str, start: str, name: str) -> str:
        """The position of the last pixel of a part, along one line of pixels."""
        along = graph.node("Gather", [lines, line], f"{name}_line")
        beyond = graph.node("Greater", [positions, graph.node("Unsqueeze", [start, last], f"{name}_start")], f"{name}_beyond")
        beyond = graph.node("Cast", [beyond], f"{name}_counts", to=TensorProto.FLOAT)
        first = graph.node("ArgMax", [graph.node("Sub", [beyond, along], f"{name}_tray")], f"{name}_end", axis=1, keepdims=0)
        return graph.node("Sub", [first, one], name)

    sides = [left, top, end(rows, top, left, "right"), end(columns, left, top, "bottom")]
    corners = graph.node("Concat", [graph.node("Unsqueeze", [name, last], f"{name}_column") for name in sides], "corners", axis=1)
    graph.node("Cast", [corners], "boxes", to=TensorProto.FLOAT)
    return graph.model(
        "part_finder",
        [tensor("image", "FLOAT", [1, 1, SIDE, SIDE])],
        [tensor("boxes", "FLOAT", [CANDIDATES, 4]), tensor("scores", "FLOAT", [CANDIDATES])],
        "Gray values 0..1 in; left, top, right and bottom of light rectangles out, with scores.",
    )


def render(labels: Sequence[str | None], chance: Generator) -> Pixels:
    """A tray that is exactly as wide as the finder's input."""
    pitch = parts.SIZE + GAP
    tray = np.full((ROWS * pitch + GAP, COLUMNS * pitch + GAP), round(255 * TRAY), np.uint8)
    for pocket, label in enumerate(labels):
        if label is not None:
            top, left = (GAP + pitch * at for at in divmod(pocket, COLUMNS))
            tray[top : top + parts.SIZE, left : left + parts.SIZE] = square_part(label, chance)
    return tray


def square_part(label: str, chance: Generator) -> Pixels:
    """A part without a chamfer, which would cut off a corner."""
    while True:
        part = parts.render(parts.CLASSES.index(label), chance)
        rim = part.copy()
        rim[CORNER:-CORNER, CORNER:-CORNER] = 255
        if rim.min() > 255 * (PART_MIN + 0.1):
            return part


def inspect(picture: Pixels) -> Inspection:
    """What the pipeline says of a tray from `render`, with its parts row by row."""
    bar = (SIDE - len(picture)) // 2
    image = np.pad(picture, [(bar, bar), (0, 0)]).astype(np.float32) / 255
    found = Model(model_file(SERVED, FINDER)).run(image=image[None, None])
    boxes = (found["boxes"][found["scores"] >= THRESHOLD].astype(int) - [0, bar, 0, bar]).tolist()
    model = Model(model_file(SERVED, surface.NAME))
    inspected: list[Part] = []
    for left, top, right, bottom in sorted(boxes, key=lambda box: (box[1], box[0])):
        [index] = classify(model, enlarged(picture[top:bottom, left:right])[None])
        inspected.append({"box": [left, top, right, bottom], "label": parts.CLASSES[index]})
    passes = [part["label"] for part in inspected] == ["ok"] * COUNT
    return {"verdict": "OK" if passes else "NOK", "parts": inspected}


def enlarged(crop: Pixels) -> Pixels:
    """To the classifier's size, by the bilinear filter: first the rows, then the columns."""
    for _ in range(2):
        old = np.arange(crop.shape[1])
        new = (np.arange(parts.SIZE) + 0.5) * len(old) / parts.SIZE - 0.5
        crop = np.array([np.interp(new, old, row) + 0.5 for row in crop]).astype(np.uint8).T
    return crop
