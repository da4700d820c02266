"""What a user would write without a server, with each library's default options.

Each function loads a model and returns the work for one input. Libraries are imported where they are used, after
their telemetry has been turned off.
"""

import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

Floats = NDArray[np.float32]
Work = Callable[[], Floats]

SIDE = 224
MEAN, STD = [0.485, 0.456, 0.406], [0.229, 0.224, 0.225]


def onnx_runtime(model: Path, config: dict[str, str] | None = None) -> Callable[[Floats], Floats]:
    import onnxruntime

    onnxruntime.set_default_logger_severity(3)
    options = onnxruntime.SessionOptions()
    for entry in (config or {}).items():
        options.add_session_config_entry(*entry)
    session = onnxruntime.InferenceSession(model / "1/model.onnx", options)
    name = session.get_inputs()[0].name
    return lambda tensor: session.run(None, {name: tensor})[0]


def run_tensor(model: Path, tensor: Floats) -> Work:
    run = onnx_runtime(model)
    return lambda: run(tensor)


def run_openvino(model: Path, tensor: Floats, options: dict[str, str]) -> Work:
    # Importing OpenVINO sends a usage report unless this package is missing.
    modules: dict[str, Any] = sys.modules
    modules["openvino_telemetry"] = None
    import openvino

    compiled = openvino.Core().compile_model(model / "1/model.onnx", "CPU", options)
    return lambda: compiled(tensor)[0]


def embed_texts(model: Path, texts: list[str]) -> Work:
    import onnxruntime
    from tokenizers import Tokenizer

    session = onnxruntime.InferenceSession(model / "1/model.onnx")
    tokenizer = Tokenizer.from_file(str(model / "tokenizer.json"))
    # To the longest text: the file itself says 128 tokens.
    tokenizer.enable_padding()

    def embed() -> Floats:
        encodings = tokenizer.encode_batch(texts)
        ids = np.array([encoding.ids for encoding in encodings])
        mask = np.array([encoding.attention_mask for encoding in encodings])
        (states,) = session.run(None, {"input_ids": ids, "attention_mask": mask, "token_type_ids": np.zeros_like(ids)})
        sums = np.einsum("btw,bt->bw", states, mask.astype(np.float32))
        # A mean and a sum have the same direction.
        return sums / np.linalg.norm(sums, axis=1, keepdims=True)

    return embed


def classify_image(model: Path, file: bytes) -> Work:
    import cv2

    run = onnx_runtime(model)
    mean, std = np.array(MEAN, np.float32), np.array(STD, np.float32)

    def classify() -> Floats:
        image = cv2.imdecode(np.frombuffer(file, np.uint8), cv2.IMREAD_COLOR)
        pixels = cv2.cvtColor(cv2.resize(image, (SIDE, SIDE)), cv2.COLOR_BGR2RGB).astype(np.float32)
        return run(((pixels / 255 - mean) / std).transpose(2, 0, 1)[None]).ravel()

    return classify
