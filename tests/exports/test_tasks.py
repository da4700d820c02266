"""Exported and downloaded folders serve unchanged, and give the results of their makers' libraries."""

import re

import cohere
import openai
import pytest
import references
from catalog import RECIPES
from harness import Member, run

COMPARED = [name for name, recipe in RECIPES.items() if not recipe.committed and recipe.kind != "rejected"]
PULL_TIMEOUT_S = 600


def models(*names):
    return pytest.mark.parametrize("recipe", names, indirect=True)


@models(*COMPARED)
def test_results_equal_the_makers(member, recipe):
    references.assert_equals_reference(member, recipe.reference)
    # Without this they would be right, but slow.
    if recipe.module in ("tables", "texts"):
        finding = member.fetch(f"/v2/models/{recipe.name}/config").json()["parameters"]["batching"]["string_value"]
        assert re.search("rows are independent, as|DynamicQuantizeLinear", finding), finding


@models("minilm-quantized")
def test_a_vector_does_not_depend_on_its_batch(member, recipe):
    _, cases = references.load(recipe.reference)
    embed = lambda texts: member.call("/v1/embeddings", {"model": recipe.name, "input": texts, "truncate": True})["data"]
    for texts in (case["embed"]["input"] for case in cases):
        for text, in_batch in zip(texts, embed(texts), strict=True):
            # A dynamically quantised graph that runs a batch differs by 0.02.
            assert references.distance(in_batch["embedding"], embed([text])[0]["embedding"]) < 1e-6, text


@models("ms-marco")
@pytest.mark.parametrize("client", [cohere.Client, cohere.ClientV2])
def test_coheres_client_reranks(member, recipe, client):
    comparison, [case, *_] = references.load(recipe.reference)
    response = client(api_key="none", base_url=f"http://{member.http}").rerank(model=recipe.name, top_n=3, **case["json"])
    got = [{"index": result.index, "score": result.relevance_score} for result in response.results]
    comparison.ranking(got, case["expected"]["results"][:3])


@models("ms-marco")
def test_teis_route_reranks(member, recipe):
    comparison, [scores, logits, _] = references.load(recipe.reference)
    request = {"query": scores["json"]["query"], "texts": scores["json"]["documents"], "truncate": True}
    comparison.ranking(member.call("/rerank", request), scores["expected"]["results"])
    comparison.ranking(member.call("/rerank", request | {"raw_scores": True}), logits["expected"]["results"])


@models("minilm-xenova")
def test_langchain_is_told_the_setting_that_it_needs(member, recipe):
    # Slow to load, so other tests do not wait for it.
    from langchain_openai import OpenAIEmbeddings

    comparison, [case] = references.load(recipe.reference)
    client = OpenAIEmbeddings(
        model=recipe.name, base_url=f"http://{member.http}/v1", api_key="none", check_embedding_ctx_length=False
    )
    comparison.each(comparison.embedding)(client.embed_documents(case["embed"]["input"]), case["expected"])

    # What it sends by default for "hello world". Its tokenizer would have to be downloaded from OpenAI.
    response = member.post("/v1/embeddings", {"model": recipe.name, "input": [[15339, 1917]]})
    assert response.status == 400 and b"check_embedding_ctx_length" in response.body, response


@models("minilm-xenova")
def test_a_pulled_model_serves_openais_client(recipe, tmp_path):
    comparison, [case] = references.load(recipe.reference)
    with Member(tmp_path) as member:
        pull = member.run("models", "pull", "hf.co/Xenova/all-MiniLM-L6-v2", timeout=PULL_TIMEOUT_S)
        assert pull.returncode == 0, pull.stderr
        client = openai.OpenAI(base_url=f"http://{member.http}/v1", api_key="none")
        [model] = member.wait_until(lambda: client.models.list().data)
        member.wait_for_models([model.id])
        vectors = [item.embedding for item in client.embeddings.create(model=model.id, **case["embed"]).data]
    comparison.each(comparison.embedding)(vectors, case["expected"])


@pytest.mark.parametrize("recipe,task", [("whisper", "speech"), ("t5", "encoder.decoder")], indirect=["recipe"])
def test_an_unsupported_task_is_rejected_by_name(repository, task):
    check = run("models", "check", repository)
    output = check.stdout + check.stderr
    assert re.search(task, output, re.IGNORECASE), output
