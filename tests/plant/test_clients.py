"""Clients with their defaults, where a rate limit and a second turn make a difference."""

import itertools
import json
import os
import subprocess
from pathlib import Path

import openai
import pytest
from harness import ROOT, TIMEOUT_S
from harness.plant import Proxy, client_key
from langchain_core.vectorstores import InMemoryVectorStore
from langchain_openai import OpenAIEmbeddings

WORDS = ["bearing", "hot", "weld", "cold", "scratch", "plate", "press", "motor", "oil", "belt"]


@pytest.fixture
def gateway(cluster):
    """Behind nginx, with a key that has its full quota."""
    with Proxy(cluster.home, "nginx", cluster["press"].http, cluster["weld"].http) as proxy:
        yield proxy.endpoint(client_key(cluster.founder))


def test_langchain_indexes_more_texts_than_the_burst_and_searches_them(gateway):
    texts = [" ".join(words) for words in itertools.product(WORDS, repeat=3)]
    embeddings = OpenAIEmbeddings(model="embed", check_embedding_ctx_length=False, **gateway.openai)
    store = InMemoryVectorStore.from_texts(texts, embeddings, ids=texts)
    assert len(store.store) == 1000
    # These requests wait as Retry-After says, until the first one is paid off.
    for text in texts[::333]:
        assert store.store[text]["vector"] == pytest.approx(embeddings.embed_query(text), abs=1e-5)
    [(_, score)] = store.similarity_search_with_score("bearing hot weld", k=1)
    assert score == pytest.approx(1, abs=1e-5)


def test_the_second_turn_of_vercels_ai_has_the_first_response(gateway):
    # From the standard input, a program finds its packages in the working directory.
    done = subprocess.run(
        ["node", "--input-type=module"],
        input=Path(__file__).with_name("two_turns.js").read_text(),
        cwd=ROOT / "target/plant-modules",
        env=os.environ | {"OPENAI_BASE_URL": gateway.openai["base_url"], "OPENAI_API_KEY": gateway.key},
        capture_output=True,
        text=True,
        timeout=3 * TIMEOUT_S,
    )
    assert done.returncode == 0, done.stderr
    turns = json.loads(done.stdout.splitlines()[-1])
    assert turns["texts"] == ["Bearings wear."] * 2
    assert "item_reference" in [item.get("type") for item in turns["inputs"][1]]
    question, response = {"role": "user", "content": "Why?"}, {"role": "assistant", "content": "Bearings wear."}
    with openai.OpenAI(**gateway.openai) as client:
        whole = client.responses.create(model="talk", input=[question, response, question])
    assert turns["tokens"][0] < turns["tokens"][1] == whole.usage.input_tokens
