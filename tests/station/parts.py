"""Parts that show their number, and a model that reads it: a verdict's score tells which image it came from.

An image has 4 x 4 black or white cells: 9 bits of the part's number, 1 for a defect, and 6 bits of the frame's number.
"""

import io
import itertools
from dataclasses import dataclass

import onnx
import onnx.parser
from PIL import Image

SIZE = 96
# Scores from 0.501 to 0.999 tell so many parts apart.
NUMBERS = 499
# The second model's scores are higher by 1, so a score tells its recipe too.
RECIPES = {1: "reader", 2: "other"}

GRAPH = """
<ir_version: 8, opset_import: ["" : 13]>
reader (float[N, 3, 96, 96] image) => (float[N, 2] scores)
<float[16, 1] digits = {0.001, 0.002, 0.004, 0.008, 0.016, 0.032, 0.064, 0.128, 0.256, 0, 0, 0, 0, 0, 0, 0},
 float[16, 2] defect = {0,0, 0,0, 0,0, 0,0, 0,0, 0,0, 0,0, 0,0, 0,0, -1,1, 0,0, 0,0, 0,0, 0,0, 0,0, 0,0},
 float[2] good = {1, 0}, float[1] lowest = {0.501}>
{
    cells = AveragePool <kernel_shape = [24, 24], strides = [24, 24]> (image)
    grey = ReduceMean <axes = [1]> (cells)
    flat = Flatten (grey)
    bits = Round (flat)
    score = Gemm (bits, digits, lowest)
    label = Gemm (bits, defect, good)
    scores = Mul (label, score)
}
"""
SETTINGS = """
[predict]
size = [96, 96]
resize = "stretch"
channels = "rgb"
scale = 0.003921569
softmax = false
labels = ["good", "bad"]

[predict.verdict]
ok = ["good"]
min_score = 0.5
"""


def write_model(repository):
    for recipe, name in RECIPES.items():
        (repository / name / "1").mkdir(parents=True)
        onnx.save(onnx.parser.parse_model(GRAPH.replace("0.501", f"{recipe - 1}.501")), repository / name / "1/model.onnx")
        (repository / name / "model.toml").write_text(SETTINGS)
    return repository


@dataclass(frozen=True)
class Part:
    number: int
    is_bad: bool = False

    @property
    def bits(self):
        return self.number % NUMBERS | self.is_bad << 9

    @property
    def verdict(self):
        """The result and the score in thousandths that only an image of this part gives."""
        return "NOK" if self.is_bad else "OK", 501 + self.number % NUMBERS

    def verdict_by(self, recipe):
        return self.verdict[0], self.verdict[1] + 1000 * (recipe - 1)


class Scene:
    """What a camera sees. Each image differs from the one before, unless the camera is frozen."""

    def __init__(self):
        self.part, self.is_frozen, self.frames = Part(0), False, itertools.count()

    def image(self):
        bits = self.part.bits | (0 if self.is_frozen else next(self.frames)) << 10
        cells = Image.frombytes("L", (4, 4), bytes(255 * (bits >> cell & 1) for cell in range(16)))
        return cells.resize((SIZE, SIZE), Image.Resampling.NEAREST)

    def file(self, form="JPEG"):
        file = io.BytesIO()
        self.image().save(file, form)
        return file.getvalue()
