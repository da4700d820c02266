"""The rows of matrix.py: for each task and size, its model, a script that does the same, and its interfaces."""

import io
import json
import random
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import cache, partial
from pathlib import Path
from typing import Any

import cv2
import numpy as np
import onnx
import onnxruntime
import pandas as pd
import tritonclient.grpc
from harness import copy_models
from latency_cases import WORDS, photograph
from latency_scripts import embed_texts
from matrix_ways import Interfaces, Json, Way, encoded
from PIL import Image
from skl2onnx import to_onnx
from sklearn.ensemble import RandomForestClassifier

WIDTH = 256
COLUMNS = [f"sensor_{number}" for number in range(20)]
COPIED = ["sentences", "text-labels", "reranker", "part-finder", "smollm2"]
MODELS = ["dense", "forest", "means", *COPIED]
# Pillow's name and options.
FORMATS: dict[str, tuple[str, dict[str, Any]]] = {
    "JPEG": ("JPEG", {"quality": 90}),
    "progressive JPEG": ("JPEG", {"quality": 90, "progressive": True}),
    "PNG": ("PNG", {"compress_level": 1}),
    "BMP": ("BMP", {}),
    "TIFF, LZW": ("TIFF", {"compression": "tiff_lzw"}),
    "TIFF, Deflate": ("TIFF", {"compression": "tiff_adobe_deflate"}),
}
SIZES = {"0.3 MP": (640, 480), "5 MP": (2448, 2048), "20 MP": (5472, 3648), "50 MP": (7700, 6450)}


@dataclass(frozen=True)
class Row:
    name: str
    ways: Callable[[Interfaces], dict[str, Way]]
    # From a way's result to numbers, which all ways and the script must agree on.
    numbers: Callable[[Json], Any]
    # Loads a model from the repository, and returns the work, which gives those numbers.
    script: Callable[[Path], Callable[[], Any]] | None = None
    tolerance: float = 1e-4
    # The ways that are measured at ten times the size.
    growing: list[str] = field(default_factory=lambda: ["HTTP"])


def write_models(models: Path) -> None:
    chance = np.random.default_rng(1)
    head = '<ir_version: 8, opset_import: ["" : 17]>'
    dense = onnx.parser.parse_model(f"{head} dense (float[n, {WIDTH}] x) => (float[n, {WIDTH}] y) {{ y = MatMul (x, w) }}")
    dense.graph.initializer.append(onnx.numpy_helper.from_array(chance.random((WIDTH, WIDTH), np.float32) / WIDTH, "w"))
    means = onnx.parser.parse_model(
        f"{head} means (float[n, 3, 224, 224] x) => (float[n, 3] y) {{ y = ReduceMean <axes = [2, 3], keepdims = 0> (x) }}"
    )
    samples = chance.random((2000, len(COLUMNS)), np.float32)
    trained = RandomForestClassifier(30, max_depth=8, random_state=1).fit(samples, samples[:, 0] > samples[:, 1])
    forest = to_onnx(trained, samples[:1], options={"zipmap": False}, target_opset=17)
    for name, model, settings in [
        ("dense", dense, ""),
        ("means", means, '[predict]\nembedding = "pooled"\n'),
        ("forest", forest, f"[table]\ncolumns = {json.dumps(COLUMNS)}\n"),
    ]:
        (models / name / "1").mkdir(parents=True)
        onnx.save(model, models / name / "1/model.onnx")
        (models / name / "model.toml").write_text(settings)
    copy_models(models, COPIED)


def session(models: Path, name: str) -> Any:
    return onnxruntime.InferenceSession(models / name / "1/model.onnx")


def tensor(rows: int) -> Row:
    x = np.random.default_rng(rows).random((rows, WIDTH), np.float32)
    path, described = "/v2/models/dense", {"name": "x", "datatype": "FP32", "shape": x.shape}

    def ways(to: Interfaces) -> dict[str, Way]:
        sized = {**described, "parameters": {"binary_data_size": x.nbytes}}
        head = json.dumps({"inputs": [sized], "parameters": {"binary_data_output": True}}).encode()
        body, headers = head + x.tobytes(), {"Inference-Header-Content-Length": str(len(head))}
        call = {"inputs": [{**described, "data": x.ravel().tolist()}]}
        message = tritonclient.grpc.InferInput("x", x.shape, "FP32").set_data_from_numpy(x)
        binary = Way(partial(to.send, f"{path}/infer", body, headers), lambda data: np.frombuffer(data[-x.nbytes :], np.float32))
        return {
            "HTTP": binary,
            "gRPC": Way(lambda: to.grpc.infer("dense", [message]), lambda result: result.as_numpy("y")),
            "Python": Way(lambda: to.python.infer("dense", {"x": x}), lambda result: result.outputs["y"].numpy()),
            "Rust": to.rust("infer", "dense", x.tobytes()),
            "JSON": to.post(f"{path}/infer", call),
            "/generate": to.post(f"{path}/generate", {"x": x.tolist()}, reference="JSON"),
            **to.rpc("infer", {"model": "dense", **call}, "JSON"),
            "Command": to.command("infer", "dense", "-i", f"x=@{to.file(x.tobytes(), 'x.bin')}", reference="JSON"),
            "Job": to.job(f"{path}/infer", call, reference="JSON"),
        }

    def script(models: Path) -> Callable[[], Any]:
        return partial(session(models, "dense").run, None, {"x": x})

    def numbers(result: Json) -> Any:
        return (result.get("y") or result["outputs"][0]["data"]) if isinstance(result, dict) else result

    return Row(f"Tensor, {rows} x {WIDTH}", ways, numbers, script, growing=["HTTP", "JSON"])


def table(rows: int) -> Row:
    frame = pd.DataFrame(np.random.default_rng(rows).normal(0.5, 0.3, (rows, len(COLUMNS))).round(4), columns=COLUMNS)
    text, path = frame.to_csv(index=False).encode(), "/v2/models/forest/predict"

    def ways(to: Interfaces) -> dict[str, Way]:
        records = b'{"rows":' + frame.to_json(orient="records").encode() + b"}"
        german = frame.to_csv(index=False, sep=";", decimal=",", lineterminator="\r\n").encode()
        return {
            "HTTP": to.post(path, text, "text/csv"),
            "Decimal commas": to.post(path, german, "text/csv"),
            "JSON": to.post(path, records, reference="Script"),
            "Form": to.form(path, "shift.csv", text),
            **to.rpc("predict", {"model": "forest", "document": json.loads(records)}, "JSON"),
            "Python": Way(lambda: to.python.predict("forest", frame), lambda result: result.raw),
            "Rust": to.rust("csv", "forest", text),
            "Command": to.command("infer", "forest", to.file(text, "shift.csv")),
            "Job": to.job(path, text, "text/csv"),
        }

    def script(models: Path) -> Callable[[], Any]:
        forest = session(models, "forest")
        return lambda: forest.run(None, {"X": pd.read_csv(io.BytesIO(text)).to_numpy(np.float32)})[1].max(axis=1)

    def scores(result: Json) -> Any:
        return [row["score"] for row in result["rows"]]

    return Row(f"Table, {rows} rows", ways, scores, script, growing=["HTTP", "JSON"])


@cache
def image_file(form: str, size: str) -> bytes:
    width, height = SIZES[size]
    tile = photograph()
    # Tiles keep the detail for each pixel that scaling would change.
    pixels = np.tile(tile, (height // tile.shape[0] + 1, width // tile.shape[1] + 1, 1))[:height, :width]
    file = io.BytesIO()
    Image.fromarray(pixels).save(file, FORMATS[form][0], **FORMATS[form][1])
    return file.getvalue()


def image_ways(model: str, form: str, size: str, to: Interfaces) -> dict[str, Way]:
    path, file = f"/v2/models/{model}/predict", image_file(form, size)
    plain = {"HTTP": to.post(path, file, "application/octet-stream")}
    if form != "JPEG" or size not in ("0.3 MP", "5 MP"):
        return plain
    return plain | {
        "Form": to.form(path, "part.jpg", file),
        **to.rpc("predict", {"model": model, "image": encoded(file)}),
        "Python": Way(lambda: to.python.predict(model, file), lambda result: result.raw),
        "Rust": to.rust("image", model, file),
        "Command": to.command("infer", model, to.file(file, "part.jpg")),
        "Job": to.job(path, file, "image/jpeg"),
    }


def image(form: str, size: str) -> Row:
    def script(models: Path) -> Callable[[], Any]:
        means, file = session(models, "means"), np.frombuffer(image_file(form, size), np.uint8)

        def work() -> Any:
            blob = cv2.dnn.blobFromImage(cv2.imdecode(file, cv2.IMREAD_COLOR), 1 / 255, (224, 224), swapRB=True)
            return means.run(None, {"x": blob})

        return work

    # OpenCV's resize reads only some of the pixels.
    return Row(f"{form}, {size}", partial(image_ways, "means", form, size), lambda result: result["embedding"], script, 0.01)


def detection(size: str) -> Row:
    ways = partial(image_ways, "part-finder", "JPEG", size)
    return Row(f"Detection, {size}", ways, lambda result: [len(result["boxes"])])


def texts(count: int) -> list[str]:
    chance = random.Random(count)
    return [" ".join(chance.choices(WORDS, k=chance.randint(8, 16))) for _ in range(count)]


def embeddings(count: int) -> Row:
    call = {"model": "sentences", "input": texts(count)}

    def ways(to: Interfaces) -> dict[str, Way]:
        return {
            "HTTP": to.post("/v1/embeddings", call),
            "Ollama": to.post("/api/embed", call, read=lambda data: json.loads(data)["embeddings"]),
            **to.rpc("embed", call),
            "Python": Way(lambda: to.python.embed("sentences", texts(count)), lambda result: result.vectors),
            "Rust": to.rust("embed", "sentences", texts(count)),
            "Job": to.job("/v1/embeddings", call),
        }

    def numbers(result: Json) -> Any:
        return [row["embedding"] for row in result["data"]] if isinstance(result, dict) else result

    # The model quantises its activations per run, so a vector depends a little on the texts that share its run.
    return Row(f"Embeddings, {count}", ways, numbers, lambda models: embed_texts(models / "sentences", texts(count)), 0.05)


def classes(count: int) -> Row:
    path, call = "/v2/models/text-labels/predict", {"texts": texts(count)}

    def ways(to: Interfaces) -> dict[str, Way]:
        return {
            "HTTP": to.post(path, call),
            **to.rpc("predict", {"model": "text-labels", "document": call}),
            "Python": Way(lambda: to.python.predict("text-labels", call), lambda result: result.raw),
            "Rust": to.rust("json", "text-labels", call),
            "Command": to.command("infer", "text-labels", to.file(json.dumps(call).encode(), "texts.json")),
            "Job": to.job(path, call),
        }

    return Row(f"Text classes, {count}", ways, lambda result: [row["labels"][0]["score"] for row in result["results"]])


def ranking(count: int) -> Row:
    query, *documents = texts(count + 1)
    call = {"model": "reranker", "query": query, "documents": documents}

    def ways(to: Interfaces) -> dict[str, Way]:
        return {
            "HTTP": to.post("/v2/rerank", call),
            **to.rpc("rerank", call),
            "Rust": to.rust("rerank", "reranker", [query, *documents]),
            "Job": to.job("/v2/rerank", call),
        }

    def numbers(result: Json) -> Any:
        return [row["relevance_score"] for row in result["results"]] if isinstance(result, dict) else result

    return Row(f"Ranking, {count}", ways, numbers)


def generation(tokens: int) -> Row:
    prompt = "Describe how a hydraulic press works, step by step."
    chat = {"model": "smollm2", "messages": [{"role": "user", "content": prompt}]}
    options: dict[str, Any] = {"max_tokens": tokens, "temperature": 0}

    def ways(to: Interfaces) -> dict[str, Way]:
        ollama = {**chat, "stream": False, "options": {"num_predict": tokens, "temperature": 0}}
        return {
            "HTTP": to.post("/v1/chat/completions", chat | options),
            "Ollama": to.post("/api/chat", ollama),
            **to.rpc("generate_text", chat | options),
            "Python": Way(lambda: to.python.generate("smollm2", prompt, **options), lambda result: {"text": result.text}),
            "Rust": to.rust("chat", "smollm2", [prompt, tokens]),
            "Command": to.command("run", "smollm2", prompt, "--max-tokens", str(tokens), "--temperature", "0"),
            "Job": to.job("/v1/chat/completions", chat | options),
        }

    def numbers(result: Json) -> Any:
        result = result["choices"][0] if "choices" in result else result
        return list((result["message"]["content"] if "message" in result else result["text"]).encode())

    return Row(f"Generated tokens, {tokens}", ways, numbers)


def image_rows() -> Iterator[Row]:
    for form in FORMATS:
        yield from (image(form, size) for size in ["0.3 MP", "5 MP", *(["20 MP"] if "JPEG" in form else [])])


def sized(row: Callable[[Any], Row], *sizes: object) -> Callable[[], Iterator[Row]]:
    return lambda: map(row, sizes)


# By the name for `--only`: the rows, and the large input beside ten times as much.
TASKS: dict[str, tuple[Callable[[], Iterator[Row]], list[Callable[[], Iterator[Row]]]]] = {
    "tensor": (sized(tensor, 1, 2000), [sized(tensor, 2000, 20_000)]),
    "table": (sized(table, 10, 10_000), [sized(table, 10_000, 100_000)]),
    "image": (image_rows, [sized(partial(image, form), "5 MP", "50 MP") for form in FORMATS]),
    "detection": (sized(detection, "0.3 MP", "5 MP"), []),
    "embeddings": (sized(embeddings, 1, 64), [sized(embeddings, 64, 640)]),
    "classes": (sized(classes, 1, 200), [sized(classes, 200, 2000)]),
    "ranking": (sized(ranking, 1, 200), [sized(ranking, 200, 2000)]),
    "generation": (sized(generation, 1, 16), [sized(generation, 16, 160)]),
}
