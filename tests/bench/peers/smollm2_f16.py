"""Writes SmolLM2's published weights as a GGUF file in F16, for llama.cpp's quantiser: `python smollm2_f16.py FILE`.

Needs models/ on the PYTHONPATH, and `just models smollm2-gguf`, whose file has the tokenizer and the settings.
"""

import sys

import fetch
import gguf
import numpy
from numpy.typing import NDArray
from recipes import smollm2


def published_weights() -> dict[str, NDArray[numpy.float32]]:
    """Those that the ONNX file is made of, by llama.cpp's names."""
    names = gguf.get_tensor_name_map(gguf.MODEL_ARCH.LLAMA, smollm2.LAYERS)
    weights = {}
    for name, array in smollm2.read_weights(fetch.fetch(fetch.LANGUAGE)["model.safetensors"]).items():
        if name.endswith(("q_proj", "k_proj")):
            # llama.cpp rotates neighbours, so the two halves of each head are interleaved.
            array = array.reshape(-1, 2, smollm2.HEAD_SIZE // 2, smollm2.WIDTH).swapaxes(1, 2).reshape(array.shape)
        weights[f"{names.get_name('model.' + name)}.weight"] = array
    return weights


def main() -> None:
    reader = gguf.GGUFReader(fetch.REAL / fetch.GGUF.name / fetch.GGUF.file)
    weights = published_weights()
    writer = gguf.GGUFWriter(sys.argv[1], "llama")
    for field in reader.fields.values():
        if field.name.startswith("GGUF.") or field.name in ("general.architecture", "general.file_type"):
            continue
        kind = field.types[0]
        sub_type = field.types[-1] if kind == gguf.GGUFValueType.ARRAY else None
        writer.add_key_value(field.name, field.contents(), kind, sub_type=sub_type)
    for tensor in reader.tensors:
        data = weights[tensor.name]
        writer.add_tensor(tensor.name, data.astype(numpy.float16) if data.ndim > 1 else data)
    writer.write_header_to_file()
    writer.write_kv_data_to_file()
    writer.write_tensors_to_file()
    writer.close()


if __name__ == "__main__":
    main()
