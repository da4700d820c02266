"""Small GGUF files of every family that nodes serve: random weights, and a vocabulary made of this repository's documents."""

import functools
import pathlib

import gguf
import numpy
from tokenizers import Tokenizer, models, pre_tokenizers, trainers

ROOT = pathlib.Path(__file__).resolve().parents[2]
FORMS = gguf.GGMLQuantizationType

LAYERS, WIDTH, HEADS, KV_HEADS, HEAD_SIZE, INNER, CONTEXT = 2, 256, 4, 2, 64, 512, 4096
VOCABULARY = 2000
MARKS = ["<|endoftext|>", "<|im_start|>", "<|im_end|>"]
TEMPLATE = "{% for message in messages %}<|im_start|>{{ message['content'] }}<|im_end|>{% endfor %}"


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
    tokenizer.train_from_iterator([*lines, "2026 1234567 89012 3.1415\n\n\n    \t\t", "  'S 'll DON'T !!??\n\n"] * 3, trainer)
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
    state = __import__("json").loads(tokenizer.to_str())
    return tokens, [" ".join(merge) for merge in state["model"]["merges"]]


def write(path, family="llama", form=FORMS.F32, pre="smollm", seed=1, **changes):
    """`changes` are further entries, by name without the family."""
    random = numpy.random.default_rng(seed)
    writer = gguf.GGUFWriter(path, family)
    writer.add_block_count(LAYERS)
    writer.add_context_length(CONTEXT)
    writer.add_embedding_length(WIDTH)
    writer.add_feed_forward_length(INNER)
    writer.add_head_count(HEADS)
    writer.add_head_count_kv(KV_HEADS)
    writer.add_key_length(HEAD_SIZE)
    writer.add_value_length(HEAD_SIZE)
    writer.add_layer_norm_rms_eps(1e-5)
    writer.add_rope_freq_base(10000.0)
    for name, value in changes.items():
        key = f"{family}.{name.replace('__', '.')}"
        {str: writer.add_string, float: writer.add_float32, int: writer.add_uint32}[type(value)](key, value)
    tokens = add_tokenizer(writer, pre)

    def add(name, rows, columns, scale=1.0):
        values = random.normal(size=(rows, columns), scale=scale / columns**0.5).astype(numpy.float32)
        writer.add_tensor(name, gguf.quantize(values, form), raw_dtype=form)

    def add_row(name, columns, middle):
        writer.add_tensor(name, (middle + random.normal(size=columns, scale=0.2)).astype(numpy.float32))

    add("token_embd.weight", len(tokens), WIDTH, 16.0)
    add_row("output_norm.weight", WIDTH, 1.0)
    if family != "qwen3":
        add("output.weight", len(tokens), WIDTH, 3.0)
    for layer in range(LAYERS):
        name = f"blk.{layer}."
        for norm in ("attn_norm", "ffn_norm"):
            add_row(f"{name}{norm}.weight", WIDTH, 1.0)
        for part, heads in (("q", HEADS), ("k", KV_HEADS), ("v", KV_HEADS)):
            # Large enough for attention that looks at some positions more than at others.
            add(f"{name}attn_{part}.weight", heads * HEAD_SIZE, WIDTH, 2.0)
            if family == "qwen2":
                add_row(f"{name}attn_{part}.bias", heads * HEAD_SIZE, 0.0)
            if family == "qwen3" and part != "v":
                add_row(f"{name}attn_{part}_norm.weight", HEAD_SIZE, 1.5)
        add(f"{name}attn_output.weight", WIDTH, HEADS * HEAD_SIZE)
        add(f"{name}ffn_gate.weight", INNER, WIDTH, 2.0)
        add(f"{name}ffn_up.weight", INNER, WIDTH, 2.0)
        add(f"{name}ffn_down.weight", WIDTH, INNER, 2.0)
    if changes.get("rope_freqs"):
        writer.add_tensor("rope_freqs.weight", numpy.linspace(1, 8, HEAD_SIZE // 2, dtype=numpy.float32))
    writer.write_header_to_file()
    writer.write_kv_data_to_file()
    writer.write_tensors_to_file()
    writer.close()


def add_tokenizer(writer, pre):
    if pre == "llama":
        tokens = piece_tokens()
        writer.add_tokenizer_model("llama")
        writer.add_token_scores([0.0] * 259 + [-float(rank) for rank in range(len(tokens) - 259)])
        writer.add_token_types([2, 3, 3] + [6] * 256 + [1] * (len(tokens) - 259))
        writer.add_bos_token_id(1)
        writer.add_eos_token_id(2)
    else:
        tokens, merges = byte_tokens()
        writer.add_tokenizer_model("gpt2")
        writer.add_tokenizer_pre(pre)
        writer.add_token_merges(merges)
        writer.add_token_types([3] * len(MARKS) + [1] * (len(tokens) - len(MARKS)))
        writer.add_bos_token_id(1)
        writer.add_eos_token_id(2)
    writer.add_token_list(tokens)
    writer.add_chat_template(TEMPLATE)
    return tokens
