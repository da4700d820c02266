"""Scripted language models: tiny GGUF files that give the same response to every prompt.

The only layer has zero weights, so the next token depends on the last token alone. The embedding maps a token to its step in
the script, and the output matrix maps the step to the next piece.
"""

import array
import struct
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

CHATML = (
    "{% for message in messages %}<|im_start|>{{ message.role }}\n{{ message.content }}<|im_end|>\n{% endfor %}"
    "{% if add_generation_prompt %}<|im_start|>assistant\n{% endif %}"
)
# Single tokens that stay in the text, as in Qwen's vocabulary.
TAGS = ("<think>", "</think>", "<tool_call>", "</tool_call>")
# The ids of <|im_start|> and <|im_end|>. The ids below them are the bytes.
BOS, EOS = 256, 257
# The logit of the scripted token. All others are 0.
LOGIT = 40.0

NORMAL, CONTROL, USER_DEFINED = 1, 3, 4
# GGUF's type numbers and layouts.
SCALARS: dict[type, tuple[int, str]] = {int: (4, "<I"), float: (6, "<f"), bool: (7, "<?")}
INT32, STRING, ARRAY = 5, 8, 9
ALIGNMENT = 32

# Byte-level BPE writes these bytes as themselves, and the others as the characters from U+0100 on.
VISIBLE = {*range(0x21, 0x7F), *range(0xA1, 0xAD), *range(0xAE, 0x100)}
SHIFTED = {byte: 0x100 + rank for rank, byte in enumerate(sorted(set(range(256)) - VISIBLE))}

Tensors = Mapping[str, tuple[Sequence[int], Sequence[float]]]


def scripted_gguf(
    path: str | Path,
    says: Sequence[str | bytes] = ("ok",),
    template: str | None = CHATML,
    family: str = "llama",
    marks: Sequence[str] = (),
    **entries: Any,
) -> dict[str | bytes, int]:
    """Writes a model that reads a token per byte, and generates a token per piece of `says`. Returns the pieces' token ids.

    `family` is `llama` or `qwen3`. `marks` are further control tokens. `entries` add or replace metadata by its full key, and
    `None` removes a key. A prompt that ends with a piece continues behind that piece. So does the model itself: a script that
    repeats a piece, such as `("la", "la")`, never ends.
    """
    controls = ["<|im_start|>", "<|im_end|>", *marks]
    special = {**dict.fromkeys(TAGS, USER_DEFINED), **dict.fromkeys(controls, CONTROL)}
    script = [piece if isinstance(piece, str) and piece in special else spelled(piece) for piece in says]
    # llama.cpp needs one merge.
    merged = [spelled(b"\0")] * 2
    tokens = list(dict.fromkeys([*(spelled(bytes([byte])) for byte in range(256)), *controls, *TAGS, "".join(merged), *script]))
    ids = [tokens.index(token) for token in script]
    width = 64 * (len(ids) // 64 + 1)
    metadata = {
        "general.architecture": family,
        f"{family}.block_count": 1,
        f"{family}.context_length": 8192,
        f"{family}.embedding_length": width,
        f"{family}.feed_forward_length": width,
        f"{family}.attention.head_count": width // 64,
        f"{family}.attention.layer_norm_rms_epsilon": 1e-9,
        "tokenizer.chat_template": template,
        "tokenizer.ggml.model": "gpt2",
        "tokenizer.ggml.pre": "qwen2",
        "tokenizer.ggml.tokens": tokens,
        "tokenizer.ggml.token_type": [special.get(token, NORMAL) for token in tokens],
        "tokenizer.ggml.merges": [" ".join(merged)],
        "tokenizer.ggml.bos_token_id": BOS,
        "tokenizer.ggml.eos_token_id": EOS,
        **entries,
    }
    Path(path).write_bytes(gguf_bytes(metadata, weights(ids, len(tokens), width, family)))
    return dict(zip(says, ids, strict=True))


def spelled(piece: str | bytes) -> str:
    return "".join(chr(SHIFTED.get(byte, byte)) for byte in (piece.encode() if isinstance(piece, str) else piece))


def weights(script: list[int], vocabulary: int, width: int, family: str) -> Tensors:
    embedding, output = [0.0] * (vocabulary * width), [0.0] * (vocabulary * width)
    for token in range(vocabulary):
        embedding[token * width + (script.index(token) + 1 if token in script else 0)] = 1.0
    for step, token in enumerate([*script, EOS]):
        # The last norm scales a unit vector by the root of the width.
        output[token * width + step] = LOGIT / width**0.5
    matrices = ["attn_q", "attn_k", "attn_v", "attn_output", "ffn_gate", "ffn_up", "ffn_down"]
    head_norms = ["attn_q_norm", "attn_k_norm"] if family == "qwen3" else []
    return {
        "token_embd": ([width, vocabulary], embedding),
        "output": ([width, vocabulary], output),
        **{name: ([width], [1.0] * width) for name in ["output_norm", "blk.0.attn_norm", "blk.0.ffn_norm"]},
        **{f"blk.0.{name}": ([width, width], [0.0] * width**2) for name in matrices},
        **{f"blk.0.{name}": ([64], [1.0] * 64) for name in head_norms},
    }


def gguf_bytes(metadata: Mapping[str, Any], tensors: Tensors) -> bytes:
    entries = [encoded(key) + typed(value) for key, value in metadata.items() if value is not None]
    header, data = b"GGUF" + struct.pack("<IQQ", 3, len(tensors), len(entries)) + b"".join(entries), b""
    for name, (shape, values) in tensors.items():
        header += encoded(f"{name}.weight") + struct.pack(f"<I{len(shape)}QIQ", len(shape), *shape, 0, len(data))
        data += array.array("f", values).tobytes()
    return header + bytes(-len(header) % ALIGNMENT) + data


def typed(value: Any) -> bytes:
    if not isinstance(value, list):
        return struct.pack("<I", type_number(value)) + encoded(value)
    element = INT32 if type(value[0]) is int else type_number(value[0])
    return struct.pack("<IIQ", ARRAY, element, len(value)) + b"".join(map(encoded, value))


def type_number(value: Any) -> int:
    return STRING if isinstance(value, str) else SCALARS[type(value)][0]


def encoded(value: Any) -> bytes:
    if isinstance(value, str):
        return struct.pack("<Q", len(value.encode())) + value.encode()
    return struct.pack(SCALARS[type(value)][1], value)
