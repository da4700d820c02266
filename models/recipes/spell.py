"""The model that says the alphabet once more, as a language model of llama.cpp: a GGUF file of the Llama family.

Each letter has a dimension of its own, in which the head finds the next one; all that is no letter shares one, behind which
comes `a`. Attention and network have a part in that, too small to change a letter.
"""

import struct

import numpy as np

from .arrays import Doubles
from .places import TESTED, write
from .talk import END, TEMPLATE, VOCABULARY, following, letters

NAME = "spell"
WIDTH = 32
CONTEXT = 2048

# Numbers of kinds of entries, and of forms of weights.
UINT32, INT32, FLOAT32, STRING, ARRAY = 4, 5, 6, 8, 9
F32, Q8_0 = 0, 8
NORMAL, CONTROL = 1, 3


def make() -> None:
    write(TESTED / NAME / f"{NAME}.gguf", file())


def text(value: str) -> bytes:
    return struct.pack("<Q", len(value.encode())) + value.encode()


def entry(key: str, kind: int, value: bytes) -> bytes:
    return text(key) + struct.pack("<I", kind) + value


def number(key: str, value: int) -> bytes:
    return entry(key, UINT32, struct.pack("<I", value))


def entries() -> list[bytes]:
    tokens = [letters()[byte] for byte in range(END)] + ["<end>"]
    kinds = [NORMAL] * END + [CONTROL]
    return [
        entry("general.architecture", STRING, text("llama")),
        number("llama.block_count", 1),
        number("llama.context_length", CONTEXT),
        number("llama.embedding_length", WIDTH),
        number("llama.feed_forward_length", WIDTH),
        number("llama.attention.head_count", 1),
        entry("llama.attention.layer_norm_rms_epsilon", FLOAT32, struct.pack("<f", 1e-5)),
        entry("tokenizer.ggml.model", STRING, text("gpt2")),
        entry("tokenizer.ggml.pre", STRING, text("gpt-2")),
        entry("tokenizer.ggml.tokens", ARRAY, struct.pack("<IQ", STRING, len(tokens)) + b"".join(map(text, tokens))),
        entry("tokenizer.ggml.token_type", ARRAY, struct.pack(f"<IQ{len(kinds)}i", INT32, len(kinds), *kinds)),
        entry("tokenizer.ggml.merges", ARRAY, struct.pack("<IQ", STRING, 0)),
        number("tokenizer.ggml.eos_token_id", END),
        entry("tokenizer.chat_template", STRING, text(TEMPLATE)),
    ]


def tensors() -> dict[str, Doubles]:
    random = np.random.default_rng(11)
    own = {ord(letter): at for at, letter in enumerate("abcdefghijklmnopqrstuvwxyz~")}
    embedding, head = np.zeros((VOCABULARY, WIDTH)), np.zeros((VOCABULARY, WIDTH))
    for token, after in enumerate(following()):
        dimension = own.get(token, len(own))
        embedding[token, dimension] = 1
        head[after if token in own else ord("a"), dimension] = 4
    norms = {name: np.ones(WIDTH) for name in ("output_norm", "blk.0.attn_norm", "blk.0.ffn_norm")}
    parts = ("attn_q", "attn_k", "attn_v", "attn_output", "ffn_gate", "ffn_up", "ffn_down")
    products = {f"blk.0.{part}": random.normal(0, 0.03, (WIDTH, WIDTH)) for part in parts}
    return {"token_embd": embedding, "output": head, **norms, **products}


def quantised(rows: Doubles) -> bytes:
    """Blocks of 32 numbers: a scale, and 8 bits for each."""
    blocks = rows.reshape(-1, 32)
    scales = (np.abs(blocks).max(1, keepdims=True) / 127).astype("<f2")
    inverse = np.divide(1, scales.astype(np.float64), where=scales > 0, out=np.zeros(scales.shape))
    numbers = np.clip(np.rint(blocks * inverse), -127, 127).astype(np.int8)
    return np.concatenate([scales.view(np.uint8), numbers.view(np.uint8)], 1).tobytes()


def file() -> bytes:
    said, placed, weights = entries(), b"", b""
    for name, values in tensors().items():
        form = Q8_0 if values.ndim > 1 else F32
        shape = struct.pack(f"<I{values.ndim}Q", values.ndim, *reversed(values.shape))
        placed += text(f"{name}.weight") + shape + struct.pack("<IQ", form, len(weights))
        weights += quantised(values) if form == Q8_0 else values.astype("<f4").tobytes()
        weights += bytes(-len(weights) % 32)
    head = b"GGUF" + struct.pack("<IQQ", 3, len(tensors()), len(said)) + b"".join(said) + placed
    return head + bytes(-len(head) % 32) + weights
