"""A language model that says the alphabet, with the files of a folder as on Hugging Face.

Behind a letter comes the next one, behind `z` the end, behind `Z` again `A`, behind `~` another one for ever, and behind
everything else `a`: what it answers is known before. Its attention has a part in that, too small to change a letter.
"""

import json

import numpy as np
from onnx import TensorProto, helper, numpy_helper

from .arrays import Floats, Integers
from .graph import IR_VERSION, OPSET, tensor
from .places import TESTED, write

NAME = "talk"
WIDTH = 16
CONTEXT = 4096
# The tokens are the bytes, and the end.
END = 256
VOCABULARY = END + 1

TEMPLATE = (
    "{% for message in messages %}{% if message.role == 'tool' %}{{ raise_exception('talk calls no tools') }}{% endif %}"
    "{{ message.role }}: {{ message.content }}\n{% endfor %}assistant: "
)


def make() -> None:
    folder = TESTED / NAME
    write(folder / "model.onnx", graph())
    write(folder / "tokenizer.json", tokenizer())
    config = {
        "architectures": ["AlphabetForCausalLM"],
        "eos_token_id": END,
        "max_position_embeddings": CONTEXT,
        "model_type": "alphabet",
    }
    write(folder / "config.json", json.dumps(config, indent=1) + "\n")
    marks = {"chat_template": TEMPLATE, "eos_token": "<end>"}
    write(folder / "tokenizer_config.json", json.dumps(marks, indent=1) + "\n")


def following() -> Integers:
    """What comes behind each token."""
    after = np.full(VOCABULARY, ord("a"), np.int64)
    for letter in range(ord("a"), ord("z")):
        after[letter] = letter + 1
    after[ord("z")] = END
    for letter in range(ord("A"), ord("Z")):
        after[letter] = letter + 1
    after[ord("Z")] = ord("A")
    after[ord("~")] = ord("~")
    return after


def graph() -> bytes:
    random = np.random.default_rng(7)

    def weights(*shape: int) -> Floats:
        return random.normal(0, 0.3, shape).astype(np.float32)

    constants = {
        "embed": weights(VOCABULARY, WIDTH),
        **{name: weights(WIDTH, WIDTH) for name in ("wq", "wk", "wv")},
        "head": weights(WIDTH, VOCABULARY) * np.float32(0.1),
        "follow": following(),
        "depth": np.array(VOCABULARY),
        "odds": np.array([0, 20], np.float32),
        "rows": np.array([1]),
        "one": np.array([1]),
        "second": np.array(1),
    }
    past, present = (
        [f"{when}.0.{part}" for part in ("key", "value")] for when in ("past_key_values", "present")
    )
    node = helper.make_node
    nodes = [
        node("Gather", ["embed", "input_ids"], ["x"]),
        *(node("MatMul", ["x", f"w{part}"], [part]) for part in "qkv"),
        node("ReduceSum", ["attention_mask", "rows"], ["lengths"], keepdims=0),
        node("Sub", ["lengths", "one"], ["lasts"]),
        node("Cast", ["lasts"], ["last"], to=TensorProto.INT32),
        node("Shape", ["attention_mask"], ["shape"]),
        node("Gather", ["shape", "second"], ["length"]),
        node("Cast", ["length"], ["total"], to=TensorProto.INT32),
        node(
            "GroupQueryAttention",
            [*"qkv", *past, "last", "total"],
            ["attended", *present],
            domain="com.microsoft",
            num_heads=1,
            kv_num_heads=1,
        ),
        node("MatMul", ["attended", "head"], ["murmur"]),
        node("Gather", ["follow", "input_ids"], ["next"]),
        node("OneHot", ["next", "depth", "odds"], ["alphabet"]),
        node("Add", ["alphabet", "murmur"], ["logits"]),
    ]
    ids = [tensor(name, "INT64", ["batch", "tokens"]) for name in ("input_ids", "attention_mask")]
    cache: list[int | str] = ["batch", 1, "past", WIDTH]
    made = helper.make_graph(
        nodes,
        NAME,
        ids + [tensor(name, "FLOAT", cache) for name in past],
        [tensor("logits", "FLOAT", ["batch", "tokens", VOCABULARY])] + [tensor(name, "FLOAT", cache) for name in present],
        [numpy_helper.from_array(value, name) for name, value in constants.items()],
        doc_string="Bytes in; behind each letter the next one.",
    )
    opsets = [helper.make_opsetid("", OPSET), helper.make_opsetid("com.microsoft", 1)]
    model = helper.make_model(made, producer_name="lineside-models", ir_version=IR_VERSION, opset_imports=opsets)
    return model.SerializeToString(deterministic=True)


def letters() -> dict[int, str]:
    """The letter that byte-level tokenizers give to each byte."""
    plain = [*range(33, 127), *range(161, 173), *range(174, 256)]
    strange = [byte for byte in range(256) if byte not in plain]
    return {byte: chr(byte) for byte in plain} | {byte: chr(256 + at) for at, byte in enumerate(strange)}


def tokenizer() -> str:
    """As the library `tokenizers` reads it: each byte is a token."""
    letter = letters()
    bytes_ = {"type": "ByteLevel", "add_prefix_space": False, "trim_offsets": True, "use_regex": False}
    end = {"id": END, "content": "<end>", "single_word": False, "lstrip": False, "rstrip": False, "normalized": False}
    document = {
        "version": "1.0",
        "truncation": None,
        "padding": None,
        "added_tokens": [{**end, "special": True}],
        "normalizer": None,
        "pre_tokenizer": bytes_,
        "post_processor": None,
        "decoder": bytes_,
        "model": {"type": "BPE", "vocab": {letter[byte]: byte for byte in range(256)}, "merges": []},
    }
    return json.dumps(document, indent=1) + "\n"
