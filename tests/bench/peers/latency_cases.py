"""The cases of latency.py: for each, a model, a request, a script with the same input, and how their results are compared."""

import base64
import json
import random
import shutil
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import cache, partial
from pathlib import Path

import cv2
import numpy as np
import onnx
from harness import ROOT
from latency_scripts import MEAN, SIDE, STD, Floats, Work, classify_image, embed_texts, run_openvino, run_tensor
from numpy.typing import NDArray

PUBLISHED = ROOT / "models/real"
# The usual sensor of 5 megapixels.
WIDTH, HEIGHT = 2448, 2048
# By the name for `--only`: the name in the table, the file's extension, and whether it has colour.
FORMATS = {
    "bmp": ("colour BMP", ".bmp", True),
    "grey-bmp": ("grey BMP", ".bmp", False),
    "jpeg": ("JPEG", ".jpg", True),
    "png": ("PNG", ".png", True),
}
TEXTS = 64
# The fewest and most words of a text, and the target. The wider the range, the more the script computes on padding.
LENGTHS = [(4, 60, 0.85), (8, 16, None)]
WORDS = "the bearing of press four runs hot after a shift and its seal shows scratches near weld so check oil pressure".split()

PREDICT = f"[predict]\nmean = {MEAN}\nstd = {STD}\n"
# Lineside's default filter is Pillow's bilinear one, which averages all pixels. OpenCV's reads four for each that it writes.
OPENCV_FILTER = 'filter = "linear"\n'
POOLED = 'embedding = "pooled"\n'
OPENVINO = '[execution]\nproviders = ["openvino"]\n'
# By the name that it is served under: the published model, or None for `pixels_model`, and its settings.
MODELS = {
    "resnet50": ("resnet50", PREDICT),
    "resnet50-fp32": ("resnet50", OPENVINO),
    "resnet50-bf16": ("resnet50", OPENVINO + 'precision = "bf16"\n'),
    "squeezenet": ("squeezenet", PREDICT),
    "squeezenet-linear": ("squeezenet", PREDICT + OPENCV_FILTER),
    "sentences": ("sentences", None),
    "pixels": (None, PREDICT + POOLED),
    "pixels-linear": (None, PREDICT + OPENCV_FILTER + POOLED),
}


@dataclass(frozen=True)
class Case:
    name: str
    model: str
    # A whole HTTP request.
    request: bytes
    # Runs in a process of its own.
    script: Callable[[], Work]
    # How far the body of Lineside's response is from the script's result, and how far it may be.
    difference: Callable[[bytes, Floats], float]
    difference_max: float = 1e-4
    peer: str = "script"
    # The most that Lineside's time may be of the script's, or None for a figure that is only stated.
    target: float | None = None
    is_timed: bool = True


def tensor_cases(models: Path) -> Iterator[Case]:
    script = partial(run_tensor, models / "resnet50", tensor())
    yield Case("ResNet-50", "resnet50", tensor_request(), script, tensor_difference, target=1.05)


def openvino_cases(models: Path) -> Iterator[Case]:
    """They need a member with the OpenVINO build."""
    has_bf16 = "avx512_bf16" in Path("/proc/cpuinfo").read_text()
    for precision, hint in [("fp32", "f32"), ("bf16", "bf16")][: 1 + has_bf16]:
        model = f"resnet50-{precision}"
        script = partial(run_openvino, models / model, tensor(), {"INFERENCE_PRECISION_HINT": hint})
        name = f"ResNet-50 on OpenVINO, {precision}"
        yield Case(name, model, tensor_request(model), script, tensor_difference, peer="OpenVINO's script", target=1.03)


def text_cases(models: Path) -> Iterator[Case]:
    chance = random.Random(1)
    for fewest, most, target in LENGTHS:
        texts = [" ".join(chance.choices(WORDS, k=chance.randint(fewest, most))) for _ in range(TEXTS)]
        # OpenAI's client asks for base64 too.
        body = json.dumps({"model": "sentences", "input": texts, "encoding_format": "base64", "truncate": True}).encode()
        request = post("/v1/embeddings", body, "Content-Type: application/json")
        name, script = f"{TEXTS} texts of {fewest} to {most} words, MiniLM", partial(embed_texts, models / "sentences", texts)
        # The model quantises its activations per run, so a vector depends a little on the texts that share its run.
        yield Case(name, "sentences", request, script, cosine_distance, 0.02, target=target)


def image_cases(form: str, models: Path) -> Iterator[Case]:
    name, extension, has_colour = FORMATS[form]
    file = cv2.imencode(extension, photograph() if has_colour else cv2.cvtColor(photograph(), cv2.COLOR_BGR2GRAY))[1].tobytes()

    def case(title: str, model: str) -> partial[Case]:
        request = post(f"/v2/models/{model}/predict", file, "Content-Type: application/octet-stream")
        return partial(Case, f"5 MP {name}, {title}", model, request, partial(classify_image, models / model, file))

    # In units of the model's input, where one of 255 grey levels is 0.017. JPEG decoders differ by a level or two.
    yield case("input", "pixels")(pixel_difference, 0.05, is_timed=False)
    yield case("input, same filter", "pixels-linear")(pixel_difference, 0.02 if form == "jpeg" else 1e-4, is_timed=False)
    # With a small model, the image's transfer, decoding and resizing are most of the time on both sides.
    yield case("SqueezeNet", "squeezenet")(label_difference, target=0.8)
    yield case("SqueezeNet, same filter", "squeezenet-linear")(label_difference)
    yield case("ResNet-50", "resnet50")(label_difference)


CASES: dict[str, Callable[[Path], Iterator[Case]]] = {
    "tensor": tensor_cases,
    "texts": text_cases,
    **{form: partial(image_cases, form) for form in FORMATS},
}


def add_model(models: Path, name: str) -> None:
    source, settings = MODELS[name]
    if source is None:
        (models / name / "1").mkdir(parents=True)
        onnx.save(pixels_model(), models / name / "1/model.onnx")
    elif (PUBLISHED / source).is_dir():
        shutil.copytree(PUBLISHED / source, models / name)
    else:
        raise SystemExit(f"error: {PUBLISHED / source} is missing: `just models` fetches it")
    if settings:
        (models / name / "model.toml").write_text(settings)


def pixels_model() -> onnx.ModelProto:
    """Returns its input, in means of 8 by 8 pixels.

    The classifiers have constant weights, so their scores would not reveal that the two sides prepare different inputs.
    """
    return onnx.parser.parse_model(f"""
        <ir_version: 8, opset_import: ["" : 17]>
        pixels (float[1, 3, {SIDE}, {SIDE}] image) => (float[1, {3 * (SIDE // 8) ** 2}] means) {{
            blocks = AveragePool <kernel_shape = [8, 8], strides = [8, 8]> (image)
            means = Flatten (blocks)
        }}""")


@cache
def photograph() -> NDArray[np.uint8]:
    """Detail at every scale, mostly in brightness, and a sensor's noise: it compresses as a photograph does."""
    chance = np.random.default_rng(1)
    image = 128 + 2 * chance.standard_normal((HEIGHT, WIDTH, 3), np.float32)
    for scale, amplitude in [(512, 32), (128, 16), (32, 8), (8, 5), (3, 3)]:
        coarse = chance.standard_normal((HEIGHT // scale, WIDTH // scale, 4), np.float32)
        layer = amplitude * (coarse[..., :1] + 0.3 * coarse[..., 1:])
        image += cv2.resize(layer, (WIDTH, HEIGHT), interpolation=cv2.INTER_CUBIC)
    return image.clip(0, 255).astype(np.uint8)


def tensor() -> Floats:
    return np.random.default_rng(1).standard_normal((1, 3, SIDE, SIDE), np.float32)


def tensor_request(model: str = "resnet50") -> bytes:
    data = tensor()
    described = {"name": "gpu_0/data_0", "datatype": "FP32", "shape": data.shape, "parameters": {"binary_data_size": data.nbytes}}
    head = json.dumps({"inputs": [described], "parameters": {"binary_data_output": True}}).encode()
    return post(f"/v2/models/{model}/infer", head + data.tobytes(), f"Inference-Header-Content-Length: {len(head)}")


def post(path: str, body: bytes, header: str) -> bytes:
    return f"POST {path} HTTP/1.1\r\nHost: localhost\r\n{header}\r\nContent-Length: {len(body)}\r\n\r\n".encode() + body


def tensor_difference(body: bytes, expected: Floats) -> float:
    return float(abs(np.frombuffer(body[-expected.nbytes :], np.float32) - expected.ravel()).max())


def cosine_distance(body: bytes, expected: Floats) -> float:
    vectors = np.array([np.frombuffer(base64.b64decode(row["embedding"]), np.float32) for row in json.loads(body)["data"]])
    return float(abs(1 - (vectors * expected).sum(axis=1)).max())


def label_difference(body: bytes, expected: Floats) -> float:
    """By score, because several labels may share the best one."""
    best = json.loads(body)["labels"][0]
    return float(max(abs(best["score"] - expected.max()), expected.max() - expected[best["index"]]))


def pixel_difference(body: bytes, expected: Floats) -> float:
    return float(abs(np.array(json.loads(body)["embedding"]) - expected).mean())
