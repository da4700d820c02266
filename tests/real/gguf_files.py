"""Small GGUF files of every family that nodes serve: random weights, and a vocabulary made of this repository's documents."""

import dataclasses
import functools
import json
import pathlib

import gguf
import numpy
from tokenizers import Tokenizer, models, pre_tokenizers, trainers

ROOT = pathlib.Path(__file__).resolve().parents[2]
FORMS = gguf.GGMLQuantizationType

CONTEXT = 4096
VOCABULARY = 2000
MARKS = ["<|endoftext|>", "<|im_start|>", "<|im_end|>"]
TEMPLATE = "{% for message in messages %}<|im_start|>{{ message['content'] }}<|im_end|>{% endfor %}"
# Behind the pieces, with their types. Gemma 3 has runs of spaces and of line feeds as tokens of their own.
PIECE_MARKS = {"<|user|>": 3, "<|end|>": 3, "<|endoftext|>": 3}
GEMMA_MARKS = {"  ": 4, "   ": 4, "\n\n": 4, "<table>": 4, "<start_of_turn>": 3, "<end_of_turn>": 1}
# Merges that cross the borders of some pre-tokenizers only.
BORDERS = ["2026 1234567 89012 3.1415\n\n\n    \t\t", "  'S 'll DON'T !!??\n\n", "camelCase HTTPServer it's äÄß.\n/a"]


@dataclasses.dataclass(frozen=True)
class Shape:
    layers: int = 2
    width: int = 256
    heads: int = 4
    kv_heads: int = 2
    head_size: int = 64
    inner: int = 512


def texts():
    """Some that never change: how far two servers are from each other depends on the text."""
    return [(ROOT / "LICENSE").read_text()]


@functools.cache
def byte_tokens():
    """Tokens and merges. Texts are not cut into words for it: so merges cross every border that a pattern could draw."""
    tokenizer = Tokenizer(models.BPE())
    tokenizer.pre_tokenizer = pre_tokenizers.ByteLevel(add_prefix_space=False, use_regex=False)
    alphabet = pre_tokenizers.ByteLevel.alphabet()
    trainer = trainers.BpeTrainer(vocab_size=VOCABULARY, special_tokens=MARKS, initial_alphabet=alphabet, max_token_length=12)
    lines = [line for text in texts() for line in text.splitlines(keepends=True)]
    tokenizer.train_from_iterator([*lines, *BORDERS * 4] * 3, trainer)
    return learned(tokenizer)


@functools.cache
def piece_tokens():
    """As SentencePiece has them: spaces are letters, and what no token has is written as bytes."""
    tokenizer = Tokenizer(models.BPE())
    trainer = trainers.BpeTrainer(vocab_size=VOCABULARY - 259, max_token_length=12)
    lines = [line.replace(" ", "▁") for text in texts() for line in text.splitlines()]
    tokenizer.train_from_iterator(lines, trainer)
    tokens, _ = learned(tokenizer)
    letters, merged = [token for token in tokens if len(token) == 1], [token for token in tokens if len(token) > 1]
    return ["<unk>", "<s>", "</s>", *(f"<0x{byte:02X}>" for byte in range(256)), *merged, *letters]


def learned(tokenizer):
    vocabulary = tokenizer.get_vocab()
    tokens = sorted(vocabulary, key=vocabulary.get)
    state = json.loads(tokenizer.to_str())
    return tokens, [" ".join(merge) for merge in state["model"]["merges"]]


def write(path, family="llama", form=FORMS.F32, pre="smollm", shape=None, factors=(), fused=False, entries=None, **changes):
    """`changes` are further entries, by name without the family, and `entries` by full name. `factors` names RoPE's tensors."""
    shape = shape or Shape()
    writer = gguf.GGUFWriter(path, family)
    own = {
        "block_count": shape.layers,
        "context_length": CONTEXT,
        "embedding_length": shape.width,
        "feed_forward_length": shape.inner,
        "attention.head_count": shape.heads,
        "attention.head_count_kv": shape.kv_heads,
        "attention.key_length": shape.head_size,
        "attention.value_length": shape.head_size,
        "attention.layer_norm_rms_epsilon": 1e-5,
        "rope.freq_base": 10000.0,
        **{name.replace("__", "."): value for name, value in changes.items()},
    }
    adders = {
        str: writer.add_string,
        float: writer.add_float32,
        int: writer.add_uint32,
        bool: writer.add_bool,
        list: writer.add_array,
    }
    for key, value in {**{f"{family}.{name}": value for name, value in own.items()}, **(entries or {})}.items():
        adders[type(value)](key, value)
    add_weights(writer, family, form, shape, add_tokenizer(writer, family, pre), fused or family == "phi3")
    for rank, name in enumerate(factors):
        pairs = own.get("rope.dimension_count", shape.head_size) // 2
        writer.add_tensor(f"{name}.weight", numpy.linspace(1, 8 / (rank + 1), pairs, dtype=numpy.float32))
    writer.write_header_to_file()
    writer.write_kv_data_to_file()
    writer.write_tensors_to_file()
    writer.close()


def add_weights(writer, family, form, shape, tokens, is_fused):
    random = numpy.random.default_rng(1)
    width, head_size = shape.width, shape.head_size

    def add(name, rows, columns, scale=1.0):
        values = random.normal(size=(rows, columns), scale=scale / columns**0.5).astype(numpy.float32)
        writer.add_tensor(f"{name}.weight", gguf.quantize(values, form), raw_dtype=form)

    def add_row(name, columns, middle):
        writer.add_tensor(name, (middle + random.normal(size=columns, scale=0.2)).astype(numpy.float32))

    # Neither server reports the probabilities behind a part of a letter or an end token, so those are made unlikely.
    is_text = [token.strip("▁Ġ").isascii() and not token.startswith("<") for token in tokens]
    likelihood = numpy.where(is_text, 1.0, 0.1)[:, None]
    # The graphs of Gemma 3 and Granite scale the embedding up.
    add("token_embd", len(tokens), width, likelihood * (2.0 if family in ("gemma3", "granite") else 16.0))
    add_row("output_norm.weight", width, 1.0)
    if family not in ("qwen3", "gemma3"):
        add("output", len(tokens), width, likelihood * 3.0)
    for layer in range(shape.layers):
        name = f"blk.{layer}."
        for norm in ["attn_norm", "ffn_norm", *["post_attention_norm", "post_ffw_norm"] * (family == "gemma3")]:
            add_row(f"{name}{norm}.weight", width, 1.0)
        # Large enough for attention that looks at some positions more than at others.
        if is_fused:
            add(f"{name}attn_qkv", (shape.heads + 2 * shape.kv_heads) * head_size, width, 2.0)
        for part, heads in (("q", shape.heads), ("k", shape.kv_heads), ("v", shape.kv_heads)):
            if not is_fused:
                add(f"{name}attn_{part}", heads * head_size, width, 2.0)
            if family == "qwen2":
                add_row(f"{name}attn_{part}.bias", heads * head_size, 0.0)
            if family in ("qwen3", "gemma3") and part != "v":
                add_row(f"{name}attn_{part}_norm.weight", head_size, 1.5)
        add(f"{name}attn_output", width, shape.heads * head_size)
        if family != "phi3":
            add(f"{name}ffn_gate", shape.inner, width, 2.0)
        add(f"{name}ffn_up", shape.inner * (2 if family == "phi3" else 1), width, 2.0)
        add(f"{name}ffn_down", width, shape.inner, 2.0)


def add_tokenizer(writer, family, pre):
    if pre == "llama":
        pieces = piece_tokens()
        marks = {"gemma3": GEMMA_MARKS, "phi3": PIECE_MARKS}.get(family, {})
        tokens = [*pieces, *marks]
        writer.add_tokenizer_model("llama")
        writer.add_token_scores([0.0] * 259 + [-float(rank) for rank in range(len(tokens) - 259)])
        writer.add_token_types([2, 3, 3] + [6] * 256 + [1] * (len(pieces) - 259) + list(marks.values()))
    else:
        tokens, merges = byte_tokens()
        # No merge leads to it: only a pre-tokenizer that looks up whole words finds it.
        tokens = [*tokens, "Hello"]
        writer.add_tokenizer_model("gpt2")
        writer.add_tokenizer_pre(pre)
        writer.add_token_merges(merges)
        writer.add_token_types([3] * len(MARKS) + [1] * (len(tokens) - len(MARKS)))
    writer.add_bos_token_id(1)
    writer.add_eos_token_id(2)
    writer.add_token_list(tokens)
    writer.add_chat_template(TEMPLATE)
    return tokens
