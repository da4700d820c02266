"""The ollama package, as the front ends for Ollama use it."""

import json

import ollama
import pytest

ALPHABET = "abcdefghijklmnopqrstuvwxyz"
QUESTION = [{"role": "user", "content": "What comes?"}]


@pytest.fixture
def client(http):
    return ollama.Client(host=f"http://{http}")


def test_the_models_of_the_cluster_are_listed(client):
    names = {model.model for model in client.list().models}
    assert {"talk:latest", "embed:latest"} <= names and "add:latest" not in names
    assert names == {model.model for model in client.ps().models}
    shown = client.show("talk")
    assert shown.capabilities == ["completion"] and shown.modelinfo["onnx.context_length"] == 4096
    with pytest.raises(ollama.ResponseError) as missing:
        client.show("nope")
    assert missing.value.status_code == 404


def test_messages_and_prompts_are_answered(client):
    answer = client.chat("talk", messages=QUESTION)
    assert (answer.message.content, answer.done_reason) == (ALPHABET, "stop")
    assert answer.prompt_eval_count > 0 and answer.eval_count == 27 and answer.total_duration > 0
    parts = list(client.chat("talk:latest", messages=QUESTION, stream=True, options={"num_predict": 4}))
    assert "".join(part.message.content for part in parts) == "abcd" and len(parts) >= 4
    assert parts[-1].done and parts[-1].done_reason == "length"
    assert client.generate("talk", prompt="abc", raw=True, options={"num_predict": 3}).response == "def"
    assert client.generate("talk", prompt="What comes?", system="Be brief.").response == ALPHABET
    # Front ends ask so for a model to be loaded.
    assert client.generate("talk").done_reason == "load"


def test_an_answer_has_the_form_that_is_asked_for(client):
    schema: dict = {"type": "object", "properties": {"part": {"enum": ["lid", "gear"]}}, "required": ["part"]}
    schema |= {"additionalProperties": False}
    answer = client.chat("talk", messages=QUESTION, format=schema)
    assert json.loads(answer.message.content)["part"] in ["lid", "gear"]
    assert client.generate("talk", prompt="?", format="json", options={"num_predict": 9}).response.startswith("{")


def test_messages_with_calls_of_tools_and_their_results_are_read(client):
    def look(part: str) -> str:  # type: ignore[empty-body]  # The client describes it; nobody calls it.
        """Looks at a part."""

    call = {"function": {"name": "look", "arguments": {"part": "lid"}}}
    messages = [
        *QUESTION,
        {"role": "assistant", "content": "", "tool_calls": [call]},
        {"role": "tool", "tool_name": "look", "content": "scratched"},
    ]
    assert client.chat("clerk", messages=messages, tools=[look]).message.content == ALPHABET
    assert "tools" in client.show("clerk").capabilities


def test_texts_become_vectors(client):
    texts = ["bearing hot", "weld cold"]
    answer = client.embed("embed", input=texts)
    assert len(answer.embeddings) == 2 and answer.prompt_eval_count > 0
    assert client.embeddings("embed", prompt=texts[0]).embedding == pytest.approx(answer.embeddings[0], abs=1e-6)
    assert len(client.embed("embed", input="weld " * 1000).embeddings) == 1
    with pytest.raises(ollama.ResponseError, match="tokens that the model reads"):
        client.embed("embed", input="weld " * 1000, truncate=False)


@pytest.mark.parametrize(
    "options, words",
    [
        ({"format": {"type": "weld"}}, "schema"),
        ({"think": True}, "thinking"),
        ({"messages": [QUESTION[0] | {"images": [b"jpeg"]}]}, "images"),
        ({"options": {"temperature": -1}}, "temperature"),
    ],
)
def test_what_is_not_served_is_refused_in_words(client, options, words):
    with pytest.raises(ollama.ResponseError, match=words) as refused:
        client.chat(**{"model": "talk", "messages": QUESTION} | options)
    assert refused.value.status_code == 400
