"""llama.cpp's own server with SmolLM2 in 8 bits: `python llama_server.py MODEL.gguf PORT`. A missing file is made.

Needs models/ on the PYTHONPATH, and `just models smollm2-gguf`.
"""

import os
import pathlib
import sys
import time

import fetch
import gguf
import numpy
import xllamacpp
from numpy.typing import NDArray
from recipes import smollm2

TEXTS = 8
CONTEXT = 2048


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


def eight_bits(target: pathlib.Path) -> pathlib.Path:
    """The published weights as Q8_0, with the tokenizer and the settings of the GGUF file that tests use."""
    if target.exists():
        return target
    reader = gguf.GGUFReader(fetch.REAL / fetch.GGUF.name / fetch.GGUF.file)
    weights = published_weights()
    part = target.with_suffix(".part")
    writer = gguf.GGUFWriter(part, "llama")
    for field in reader.fields.values():
        if field.name.startswith("GGUF.") or field.name in ("general.architecture", "general.file_type"):
            continue
        kind = field.types[0]
        sub_type = field.types[-1] if kind == gguf.GGUFValueType.ARRAY else None
        writer.add_key_value(field.name, field.contents(), kind, sub_type=sub_type)
    for tensor in reader.tensors:
        data = weights[tensor.name]
        if len(tensor.shape) > 1:
            kind = gguf.GGMLQuantizationType.Q8_0
            writer.add_tensor(tensor.name, gguf.quantize(data, kind), raw_dtype=kind)
        else:
            writer.add_tensor(tensor.name, data)
    writer.write_header_to_file()
    writer.write_kv_data_to_file()
    writer.write_tensors_to_file()
    writer.close()
    part.rename(target)
    return target


def main() -> None:
    params = xllamacpp.CommonParams()
    params.model.path = str(eight_bits(pathlib.Path(sys.argv[1])))
    params.n_parallel = TEXTS
    params.n_ctx = TEXTS * CONTEXT
    params.cpuparams.n_threads = params.cpuparams_batch.n_threads = os.cpu_count()
    params.hostnames = ["127.0.0.1"]
    params.port = int(sys.argv[2])
    params.offline = True
    server = xllamacpp.Server(params)
    print(server, flush=True)
    while True:
        time.sleep(3600)


if __name__ == "__main__":
    main()
