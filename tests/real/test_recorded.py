"""A small model of each kind gives the values recorded from its maker's library, by `tests/exports/make --committed`."""

import json

import pytest
import references
from harness import ROOT, Member, copy_models

REFERENCES = {file.stem: file for file in sorted((ROOT / "models/references").glob("*.json"))}
# With the ending of a file that holds a request.
DOCUMENTS = {"text-labels": "txt", "table-classes": "csv"}


@pytest.fixture(scope="module")
def member(tmp_path_factory):
    home = tmp_path_factory.mktemp("recorded")
    with Member(home, models=copy_models(home / "models", REFERENCES)) as member:
        yield member


def document(model):
    """The first case whose request is plain text or CSV."""
    comparison, cases = references.load(REFERENCES[model])
    return comparison, next(case for case in cases if case["content_type"].startswith("text/"))


@pytest.mark.parametrize("model", REFERENCES)
def test_results_equal_the_makers(member, model):
    member.wait_for_models([model])
    references.assert_equals_reference(member, REFERENCES[model])


@pytest.mark.parametrize("route", ["/v1/rerank", "/v2/rerank"])
def test_coheres_routes_rerank(member, route):
    comparison, [case, *_] = references.load(REFERENCES["reranker"])
    member.wait_for_models(["reranker"])
    results = member.call(route, {"model": "reranker"} | case["json"])["results"]
    got = [{"index": result["index"], "score": result["relevance_score"]} for result in results]
    comparison.ranking(got, case["expected"]["results"])


@pytest.mark.parametrize("model", DOCUMENTS)
def test_a_job_gives_the_same_result(member, model):
    comparison, case = document(model)
    member.wait_for_models([model])
    headers = {"Content-Type": case["content_type"], "Prefer": "respond-async"}
    accepted = member.post(f"/v2/models/{model}/predict", case["body"], headers)
    assert accepted.status == 202, accepted
    job = f"/v1/predictions/{accepted.json()['id']}"
    member.wait_until(lambda: member.fetch(job).json()["status"] in ("succeeded", "failed"))
    output = member.fetch(f"{job}/output")
    assert output, member.fetch(job).json()
    comparison.response(output.json(), case["expected"])


@pytest.mark.parametrize("model", DOCUMENTS)
def test_a_watched_folder_gives_the_same_result(tmp_path, model):
    comparison, case = document(model)
    inbox, config = tmp_path / "inbox", tmp_path / "lineside.toml"
    inbox.mkdir()
    config.write_text(f"[[brokers]]\nname = 'inbox'\nkind = 'folder'\nurl = '{inbox}'\nmodel = '{model}'\n")
    member = Member(tmp_path, models=copy_models(tmp_path / "models", [model]))
    member.arguments += ["--config", config]
    with member:
        member.wait_for_models([model])
        file = inbox / f"shift-2.{DOCUMENTS[model]}"
        file.write_bytes(case["body"])
        result = file.with_name(f"{file.name}.result.json")
        member.wait_until(result.exists)
    comparison.response(json.loads(result.read_text()), case["expected"])
