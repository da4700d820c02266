"""`/tokenize` and `/detokenize`, as the clients of llama.cpp and vLLM call them. A scripted model has a token per byte."""

import httpx
import pytest

SCRIPTED = {"bytes": {}}
MESSAGES = [{"role": "user", "content": "Größe?"}]


@pytest.fixture
def post(scripted):
    with httpx.Client(base_url=f"http://{scripted.http}", timeout=60) as client:
        yield lambda path, **body: client.post(path, json=body)


def test_a_text_becomes_tokens_and_back(post):
    text = "Größe<|im_end|>"
    tokens = post("/tokenize", content=text).json()["tokens"]
    assert tokens[:-1] == list("Größe".encode())
    assert post("/detokenize", model="bytes:latest", tokens=tokens).json() == {"content": text, "prompt": text}
    pieces = post("/tokenize", content="aö<|im_end|>", with_pieces=True).json()["tokens"]
    assert [token["piece"] for token in pieces] == ["a", [0xC3], [0xB6], "<|im_end|>"]


def test_a_conversation_has_the_tokens_that_a_chat_counts(post):
    counted = post("/tokenize", model="bytes", messages=MESSAGES).json()
    usage = post("/v1/chat/completions", model="bytes", messages=MESSAGES).json()["usage"]
    assert counted["count"] == len(counted["tokens"]) == usage["prompt_tokens"]


def test_a_text_beyond_the_context_is_counted_up_to_a_limit(post):
    counted = post("/tokenize", prompt="a " * 50_000).json()
    assert counted["max_model_len"] < counted["count"] == 100_000
    assert "send it in parts" in post("/tokenize", prompt="a " * 200_000).json()["error"]


@pytest.mark.parametrize(
    ("body", "words"),
    [
        ({}, "exactly one of"),
        ({"content": "a", "prompt": "a"}, "exactly one of"),
        ({"content": "a", "parse_special": False}, "parse_special"),
        ({"tokens": [1 << 20]}, "there is no token"),
    ],
)
def test_invalid_requests_are_rejected(post, body, words):
    response = post("/tokenize", **body)
    assert response.status_code == 400
    assert words in response.json()["error"]
