"""GGUF files, served by a node as they are, give the tokens and the probabilities that llama.cpp gives."""

import random as chance

import gguf_files
import pytest
from gguf_files import FORMS, Shape
from harness import ROOT, Member, copy_models
from llama import Llama
from wire import Node

# Windows and original contexts are much shorter than the long prompt. The other numbers are those of published files.
GEMMA = {"family": "gemma3", "pre": "llama", "attention__sliding_window": 24, "rope__freq_base": 1e6}
GEMMA["entries"] = {"tokenizer.ggml.add_space_prefix": False}
PHI = {"family": "phi3", "factors": ["rope_factors_long", "rope_factors_short"], "rope__scaling__attn_factor": 1.19}
PHI |= {"rope__scaling__original_context_length": 256, "attention__sliding_window": 24}
GRANITE = {"family": "granite", "embedding_scale": 12.0, "residual_scale": 0.22, "attention__scale": 0.03125, "logit_scale": 2.0}
YARN = {"rope__scaling__type": "yarn", "rope__scaling__factor": 4.0, "rope__scaling__original_context_length": 256}

# Kinds of files: what they are written with, and how far a logarithm of a probability may be from llama.cpp's. Whole numbers
# are multiplied in another order and with other roundings there, which random weights magnify. llama.cpp looks GELU up
# in a table of 16-bit numbers.
KINDS: dict[str, tuple[dict, float]] = {
    "llama": ({"family": "llama", "pre": "smollm"}, 0.002),
    "llama-3": ({"family": "llama", "pre": "llama-bpe", "factors": ["rope_freqs"], "rope__freq_base": 500000.0}, 0.002),
    "llama-2": ({"family": "llama", "pre": "llama", "rope__scaling__type": "linear", "rope__scaling__factor": 4.0}, 0.002),
    "gpt-2": ({"family": "llama", "pre": "gpt-2", "form": FORMS.F16}, 0.05),
    "qwen-2": ({"family": "qwen2", "pre": "qwen2"}, 0.002),
    "qwen-3": ({"family": "qwen3", "pre": "qwen2"}, 0.002),
    "untyped-scaling": ({"pre": "tekken", "rope__scaling__factor": 4.0, "rope__scaling__attn_factor": 1.2}, 0.002),
    "old-scaling": ({"pre": "dbrx", "rope__scale_linear": 2.0}, 0.002),
    "yarn": ({"family": "qwen2", "pre": "qwen2", **YARN}, 0.002),
    "gemma-3": ({**GEMMA, "shape": Shape(6, 64, 2, 1, 256, 128), "rope__scaling__factor": 8.0}, 0.05),
    "gemma-3-27b": ({**GEMMA, "shape": Shape(62, 64, 2, 1, 16, 64)}, 0.05),
    "gemma-3-capped": (
        {**GEMMA, **YARN, "attention__sliding_window_pattern": 2, "final_logit_softcapping": 5.0, "fused": True},
        0.05,
    ),
    "phi-3": ({**PHI, "pre": "llama", "shape": Shape(2, 192, 2, 2, 96), "entries": {"general.name": "Phi3"}}, 0.002),
    "phi-4-mini": ({**PHI, "pre": "gpt-4o", "shape": Shape(2, 256, 2, 1, 128), "rope__dimension_count": 96}, 0.002),
    "smollm-3": ({"family": "smollm3", "pre": "smaug-bpe", "shape": Shape(5, 128, 2, 1, 64, 128)}, 0.002),
    "granite-3": ({**GRANITE, "pre": "refact"}, 0.002),
    "granite-4": ({**GRANITE, "pre": "dbrx", "attention__head_count_kv": [2, 2], "rope__scaling__finetuned": False}, 0.002),
    "fused-four-bits": ({**PHI, "pre": "gpt-4o", "form": FORMS.Q4_1}, 4.0),
    "eight-bits": ({"family": "qwen3", "pre": "qwen2", "form": FORMS.Q8_0}, 4.0),
    "four-bits": ({"family": "llama", "pre": "smollm", "form": FORMS.Q4_0}, 4.0),
    "four-bits-with-biases": ({"family": "qwen2", "pre": "qwen2", "form": FORMS.Q4_1}, 4.0),
    "five-bits": ({"family": "llama", "pre": "smollm", "form": FORMS.Q5_0}, 4.0),
}
SMOL = "smollm2-gguf"
# Tokens that are generated after the long prompt.
STEPS = 4

LETTERS = " \n\t\r'.,!?-_()[]{}#*`abzABZsStTdDmMlL0123456789äßéñЖя中文字🙂½²\u00a0\u2003\u0301▁٣"
TEXTS = [
    "a",
    "  a  b ",
    "Hello  world 12345!\n\n it's ä",
    "DON'T I'LL he'Ve 'S\t\tx\r\n\r\n y",
    "日本語 テスト 12 ١٢٣ ½ ² 🙂🙂 e\u0301 ﬁ",
    "    def f(x):\n        return x\n \n  \n",
    "camelCase HTTPServer it's äÄß.\n/a 1234567",
    "<|user|>\n a<|end|> \n<|endoftext|> b</s> c<s> d",
    "<start_of_turn>a\n\n<table>    b<end_of_turn>\nc",
]


def texts():
    """Some of everything, and pieces of documents of all lengths."""
    draw = chance.Random(20261224)
    documents = "".join(gguf_files.texts())
    starts = [(draw.randrange(len(documents) - 600), length) for length in (3, 17, 60, 150, 400, 600)]
    pieces = [documents[start : start + length] for start, length in starts]
    return TEXTS + pieces + ["".join(draw.choices(LETTERS, k=draw.randrange(1, 40))) for _ in range(20)]


@pytest.fixture(scope="module")
def line(tmp_path_factory):
    """A node with a file of each kind, which lie there as they were downloaded."""
    home = tmp_path_factory.mktemp("gguf")
    models = home / "models"
    models.mkdir()
    for name, (options, _) in KINDS.items():
        gguf_files.write(models / f"{name}.gguf", **options)
    # Measuring threads for each file would take most of the time.
    with Member(home, models=models, settings={"LINESIDE__NODE__TRIAL": "false"}) as node:
        node.wait_for_models(KINDS)
        yield node, models


def following(node, model, text):
    """How many tokens the text has, and the likeliest ones behind it."""
    asked = {"model": model, "prompt": text, "max_tokens": 1, "temperature": 0, "logprobs": 5}
    answer = node.call("/v1/completions", asked)
    told = answer["choices"][0]["logprobs"] or {"top_logprobs": [{}]}
    return answer["usage"]["prompt_tokens"], told["top_logprobs"][0]


def differences(node, model, llama, vocabulary):
    """The largest one between the logarithms of both, for each text."""
    for text in texts():
        length, ours = following(node, model, text)
        tokens = node.call("/tokenize", {"model": model, "content": text, "add_special": True})["tokens"]
        assert tokens == llama.tokens(text) and length == len(tokens), repr(text)
        theirs = llama.following(text, vocabulary)
        # Random weights may end a text at once, and either server says nothing of a token that is a part of a letter.
        if not ours or not theirs:
            continue
        # The unknown one has no text there.
        known = [(token.replace("<unk>", ""), logprob) for token, logprob in ours.items() if "\ufffd" not in token]
        near = [min(abs(logprob - other) for text, other in theirs if text == token) for token, logprob in known]
        yield max(near, default=0)


@pytest.mark.parametrize("kind", KINDS)
def test_a_file_of_each_kind_is_understood_as_by_llama_cpp(line, kind):
    node, models = line
    llama = Llama(models / f"{kind}.gguf")
    found = sorted(differences(node, kind, llama, 200))
    assert len(found) > len(texts()) / 2
    farthest = KINDS[kind][1]
    assert found[len(found) // 2] <= farthest / 4 and found[-1] <= farthest, found


@pytest.mark.parametrize("kind", [kind for kind, (options, _) in KINDS.items() if "form" not in options])
def test_a_long_prompt_is_prefilled_and_continued_as_by_llama_cpp(line, kind):
    node, models = line
    llama = Llama(models / f"{kind}.gguf")
    # Several chunks of prefill.
    prompt = llama.tokens(gguf_files.texts()[0])[:600]
    request = {"model": kind, "prompt": prompt, "temperature": 0, "max_tokens": STEPS}
    ours = node.call("/v1/completions", {**request, "logprobs": 3})["choices"][0]["logprobs"]["top_logprobs"]
    theirs = llama.post("/completion", {**request, "n_probs": 10})["completion_probabilities"]
    assert len(ours) == len(theirs) == STEPS
    for likeliest, step in zip(ours, theirs, strict=True):
        expected = {token["token"]: token["logprob"] for token in reversed(step["top_logprobs"])}
        # llama.cpp computes the angles in 32 bits, so its error grows with the position.
        assert likeliest == pytest.approx({token: expected[token] for token in likeliest}, abs=5 * KINDS[kind][1])


@pytest.mark.parametrize("kind", ["llama", "llama-2", "llama-3", "qwen-2", "untyped-scaling", "gemma-3", "phi-3"])
def test_a_conversation_begins_as_in_llama_cpp(line, kind):
    node, models = line
    chat = {"model": kind, "messages": [{"role": "user", "content": "a weld"}], "max_tokens": 1}
    length = node.call("/v1/chat/completions", chat)["usage"]["prompt_tokens"]
    # Its template has no mark for the beginning, and the tokenizers of some models want one.
    theirs = Llama(models / f"{kind}.gguf").post("/v1/chat/completions", chat)
    assert length == theirs["usage"]["prompt_tokens"]


@pytest.mark.full
def test_a_published_file_answers_as_in_llama_cpp(tmp_path):
    llama = Llama(next((ROOT / "models/real" / SMOL).glob("*.gguf")))
    with Node(tmp_path, models=copy_models(tmp_path / "models", [SMOL])) as node:
        node.wait_for_models([SMOL])
        found = sorted(differences(node, SMOL, llama, 2000))
    assert len(found) > len(texts()) / 2
    # Both round what they multiply to eight bits, each in its own way: 0.15 in the middle and 0.59 at most were measured.
    assert found[len(found) // 2] <= 0.3 and found[-1] <= 1.0, found
