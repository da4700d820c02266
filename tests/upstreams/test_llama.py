"""llama.cpp's server as an upstream, with OpenAI's client on both sides of the comparison."""

import json

import openai
import pytest
from servers import Llama
from sites import PART, TOOL, client_of, route, upstream

pytestmark = pytest.mark.heavy

GREEDY = {"max_tokens": 8, "temperature": 0}
QUESTION = {"messages": [{"role": "user", "content": "Why do bearings wear?"}], **GREEDY}


@pytest.fixture(scope="module")
def llama(tmp_path_factory):
    with Llama(tmp_path_factory.mktemp("llama")) as server:
        yield server


def connect(edge, llama, name="llama", **settings):
    routes = [route("remote", "missing", name, model=Llama.MODEL), route("talk-short", "context", name, model=Llama.MODEL)]
    edge.configure([upstream(name, llama.http, "openai", key_file=edge.secret("llama.key", Llama.KEY), **settings)], routes)
    return client_of(edge).with_options(default_headers={"X-Request-Timeout-Ms": "60000"})


@pytest.fixture
def ours(edge, llama):
    return connect(edge, llama)


@pytest.fixture
def theirs(llama):
    return client_of(llama, Llama.KEY)


def essence(completion):
    [choice], usage = completion.choices, completion.usage
    text = choice.message.content if hasattr(choice, "message") else choice.text
    return text, choice.finish_reason, usage.prompt_tokens, usage.completion_tokens


def test_chat(ours, theirs):
    direct = theirs.chat.completions.create(model=Llama.MODEL, **QUESTION)
    raw = ours.chat.completions.with_raw_response.create(model="remote", **QUESTION)
    assert (essence(raw.parse()), raw.parse().model) == (essence(direct), "remote")
    assert raw.headers["x-lineside-source"] == f"llama/{Llama.MODEL}"

    *chunks, last = ours.chat.completions.create(model="remote", stream=True, stream_options={"include_usage": True}, **QUESTION)
    pieces = [chunk.choices[0].delta.content for chunk in chunks if chunk.choices[0].delta.content]
    assert len(pieces) > 1 and "".join(pieces) == essence(direct)[0]
    assert last.usage.total_tokens == direct.usage.total_tokens


def test_completions(ours, theirs):
    options = {"prompt": "The capital of France is", **GREEDY}
    direct = theirs.completions.create(model=Llama.MODEL, **options)
    assert essence(ours.completions.create(model="remote", **options)) == essence(direct)
    chunks = ours.completions.create(model="remote", stream=True, **options)
    assert "".join(chunk.choices[0].text for chunk in chunks) == essence(direct)[0]


def test_a_json_schema(ours):
    schema = {"type": "json_schema", "json_schema": {"name": "look", "schema": PART}}
    completion = ours.chat.completions.create(model="remote", **QUESTION | {"max_tokens": 40}, response_format=schema)
    assert json.loads(completion.choices[0].message.content) == {"part": "weld"}


def test_tools_and_their_results_reach_the_prompt(ours, theirs):
    # The model is too small to call a tool by itself.
    call = {"id": "call_1", "type": "function", "function": {"name": "look", "arguments": '{"part": "weld"}'}}
    history = [{"role": "assistant", "tool_calls": [call]}, {"role": "tool", "tool_call_id": "call_1", "content": "scratched"}]
    options = {**GREEDY, "messages": [{"role": "user", "content": "How is it?"}, *history], "tools": [TOOL]}
    direct = theirs.chat.completions.create(model=Llama.MODEL, **options)
    assert direct.usage.prompt_tokens > 80
    assert essence(ours.chat.completions.create(model="remote", **options)) == essence(direct)


def test_embeddings(ours, theirs):
    texts = ["a scratch on the surface", "bearing"]
    direct = theirs.embeddings.create(model=Llama.MODEL, input=texts)
    routed = ours.embeddings.create(model="remote", input=texts)
    assert routed.usage.prompt_tokens == direct.usage.prompt_tokens
    for got, wanted in zip(routed.data, direct.data, strict=True):
        assert got.embedding == pytest.approx(wanted.embedding, abs=1e-6)


def test_a_prompt_beyond_the_local_context(ours, theirs):
    complete = lambda prompt: ours.completions.with_raw_response.create(model="talk-short", prompt=prompt, **GREEDY)
    assert complete("abc").headers["x-lineside-source"] == "edge"
    prompt = "The bearing of the press is worn. " * 4
    raw = complete(prompt)
    assert raw.headers["x-lineside-reason"] == "context"
    assert essence(raw.parse()) == essence(theirs.completions.create(model=Llama.MODEL, prompt=prompt, **GREEDY))
    with pytest.raises(openai.BadRequestError, match="context"):
        complete("weld " * 2 * Llama.CONTEXT)


def test_a_token_budget(edge, llama):
    # A request reserves about 1,150 tokens, and uses about 25.
    limit, used = 1400, []
    ours = connect(edge, llama, "metered", tokens_per_day=limit, budget_holders=["edge"])
    with pytest.raises(openai.APIStatusError, match="tokens_per_day"):
        while sum(used) <= limit:
            used.append(ours.chat.completions.create(model="remote", **QUESTION).usage.total_tokens)
    # Reservations are settled with the real usage, so that more than the first request fits.
    assert len(used) > 1 and sum(used) <= limit
