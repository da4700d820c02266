"""A language model on three nodes: when one is killed, others go on with its texts as the model itself would have."""

import json
import pathlib
import re
import tempfile
import threading
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import numpy
import pytest
from harness import ROOT, TIMEOUT_S, Cluster
from tokenizers import Tokenizer

MODEL = "smollm2"
FILES = ROOT / "models/real" / MODEL
NODES = ["weld", "paint", "drill"]
# Each has seven tokens: so the reference reads all texts side by side.
PROMPTS = [
    "A press brake is a machine that",
    "To weld two sheets of steel,",
    "When the motor gets too hot,",
    "The robot arm picks up the part",
    "A good weld is strong because it",
    "In the paint shop, the workers",
    "The conveyor belt carries the boxes to",
    "A gear is a wheel with teeth",
]
TOKENS = 32
# All nodes share the cores of one machine. No text takes the place of an earlier one: of a prompt that is known from there only
# the last token is read, which rounds differently.
SETTINGS = """\
[generate]
threads = 1
texts_max = 16
"""


def further_tries(cluster):
    """How often the gateway asked another node for a text that it had asked for before."""
    metrics = cluster.founder.fetch("/metrics").body.decode()
    tries = re.findall(r'^lineside_tries_total{why="(\w+)"} (\d+)', metrics, re.MULTILINE)
    return sum(int(count) for why, count in tries if why != "first")


class Text:
    """A text that is read while it is written."""

    def __init__(self, http, prompt):
        self.node, self.tokens, self.reason, self.last = None, [], None, None
        self.reader = threading.Thread(target=self.read, args=(http, prompt), daemon=True)
        self.reader.start()

    def read(self, http, prompt):
        asked = {"model": MODEL, "prompt": prompt, "max_tokens": TOKENS, "temperature": 0, "logprobs": 0, "stream": True}
        request = urllib.request.Request(f"http://{http}/v1/completions", json.dumps(asked).encode())
        with urllib.request.urlopen(request, timeout=TIMEOUT_S) as answer:
            self.node = answer.headers["X-Lineside-Node"]
            for line in filter(None, map(bytes.strip, answer)):
                self.last = line.decode().removeprefix("data: ")
                for choice in json.loads(self.last)["choices"] if self.last != "[DONE]" else []:
                    self.tokens += (choice["logprobs"] or {"tokens": []})["tokens"]
                    self.reason = choice["finish_reason"]

    def whole(self):
        self.reader.join(2 * TIMEOUT_S)
        assert self.last == "[DONE]" and self.reason in ("length", "stop"), self.last
        assert self.reason == "stop" or len(self.tokens) == TOKENS
        return self


@pytest.fixture
def cluster():
    """A gateway, `press`, and three nodes with the model. Its files are large, and pytest would keep them."""
    with tempfile.TemporaryDirectory() as home, Cluster(pathlib.Path(home), [MODEL], detecting=True) as cluster:
        (cluster.models / MODEL / "model.toml").write_text(SETTINGS)
        cluster.add("press", "gateway")
        for name in NODES:
            cluster.add(name, "node")
        # Each of them tries and loads 200 MB, on the same cores.
        cluster.wait_until(lambda: cluster.serving(MODEL) == set(NODES), 3 * TIMEOUT_S)
        yield cluster


@pytest.mark.full
def test_texts_of_a_killed_node_go_on_as_the_model_writes_them(cluster, judge, capsys):
    undisturbed = [text.whole() for text in [Text(cluster.founder.http, prompt) for prompt in PROMPTS]]

    texts = [Text(cluster.founder.http, prompt) for prompt in PROMPTS]
    cluster.wait_until(lambda: all(len(text.tokens) >= 3 for text in texts))
    # Whose text has the farthest to go.
    node, tries = min(texts, key=lambda text: len(text.tokens)).node, further_tries(cluster)
    killed = next(row["name"] for row in cluster.members() if row["node"] == node)
    begun = [len(text.tokens) for text in texts]
    cluster[killed].kill()
    for text, before, alone in zip(texts, begun, undisturbed, strict=True):
        assert text.whole().tokens[:before] == alone.tokens[:before]
    moved = further_tries(cluster) - tries
    assert moved > 0, f"{killed} had written its texts to their ends"

    tokens, is_written = numbers(texts)
    with ThreadPoolExecutor() as threads:
        runs = threads.map(lambda piece: logprobs(reference(judge, tokens, piece), tokens), (tokens.shape[1], 1))
        chosen, likeliest = zip(*runs, strict=True)
    margin = numpy.abs(chosen[0] - chosen[1])[is_written].max()
    # Nodes read a part of a text at once and write the rest, so either run may be the one that is nearer to theirs.
    behind = numpy.minimum(likeliest[0] - chosen[0], likeliest[1] - chosen[1])[is_written].max()
    with capsys.disabled():
        print(f"\n{MODEL}: {moved} texts went on elsewhere, at most {behind:.3f} behind the likeliest token; margin {margin:.3f}")
    assert behind <= margin


def numbers(texts):
    """The tokens of prompts and answers, and which of those behind the first are an answer's."""
    tokenizer = Tokenizer.from_file(str(FILES / "1/tokenizer.json"))
    every = range(tokenizer.get_vocab_size())
    # Marks and parts of letters look alike.
    known = {text: number for number in every if (text := tokenizer.decode([number])) and "\ufffd" not in text}
    end = tokenizer.token_to_id("<|im_end|>")
    prompts = numpy.array([tokenizer.encode(prompt).ids for prompt in PROMPTS])
    answers = numpy.full((len(texts), TOKENS), end)
    is_written = numpy.zeros((len(texts), prompts.shape[1] - 1 + TOKENS), bool)
    for row, text in enumerate(texts):
        answers[row, : len(text.tokens)] = [known[token] for token in text.tokens]
        # Where a text has ended by itself, its end was chosen, too.
        is_written[row, prompts.shape[1] - 1 :][: len(text.tokens) + 1] = True
    return numpy.concatenate([prompts, answers], axis=1), is_written


def reference(judge, tokens, piece):
    """The logits behind each token but the last, where so many are read at once: all, or one after the other."""
    shape = json.loads((FILES / "1/genai_config.json").read_text())["model"]["decoder"]
    layers, heads, size = (shape[name] for name in ("num_hidden_layers", "num_key_value_heads", "head_size"))
    empty = numpy.zeros((len(tokens), heads, 0, size), numpy.float32)
    past = {f"past_key_values.{layer}.{part}": empty for layer in range(layers) for part in ("key", "value")}
    logits = []
    for begin in range(0, tokens.shape[1] - 1, piece):
        ids = tokens[:, begin:-1][:, :piece]
        mask = numpy.ones((len(tokens), begin + ids.shape[1]), numpy.int64)
        given = judge(MODEL, {"input_ids": ids, "attention_mask": mask, **past})
        logits.append(given.pop("logits"))
        past = {name.replace("present", "past_key_values"): value for name, value in given.items()}
    return numpy.concatenate(logits, axis=1)


def logprobs(logits, tokens):
    """The logarithm of the probability of each next token, and that of the likeliest one."""
    logits = logits - logits.max(-1, keepdims=True)
    whole = numpy.log(numpy.exp(logits).sum(-1))
    return numpy.take_along_axis(logits, tokens[:, 1:, None], -1)[..., 0] - whole, -whole
