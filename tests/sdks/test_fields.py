"""A field that asks for another result is honoured or rejected. Any other unknown field is accepted, and named in a header."""

import shutil

import pytest
from harness import ROOT, Member, copy_models

TEXT = {"model": "embed", "input": "the bearing is hot " * 400, "truncate": True}
CHAT = {"model": "spell", "messages": [{"role": "user", "content": "abc"}], "temperature": 0, "max_tokens": 12}
TRAY = (ROOT / "models/samples/tray-inspection/good.png").read_bytes()
FINDER = "/v2/models/part-finder/predict"
BODIES = {"/v1/embeddings": TEXT, "/api/embed": TEXT, "/v1/chat/completions": CHAT, FINDER: TRAY}


@pytest.fixture(scope="module")
def member(tmp_path_factory):
    home = tmp_path_factory.mktemp("fields")
    finder = copy_models(home / "models", ["embed", "spell", "part-finder"]) / "part-finder"
    shutil.copytree(finder / "1", finder / "2")
    (finder / "model.toml").write_text('versions = "all"\n' + (finder / "model.toml").read_text())
    with Member(home, models=home / "models", settings={"LINESIDE__NODE__TRIAL": "false"}) as member:
        member.wait_for_models(["embed", "spell", "part-finder/versions/1", "part-finder/versions/2"])
        yield member


def send(member, path, fields):
    """A string is a query."""
    return member.post(f"{path}?{fields}", BODIES[path]) if isinstance(fields, str) else member.post(path, BODIES[path] | fields)


def result(response):
    assert response.status == 200, response
    return [response.json().get(name) for name in ("data", "embeddings", "boxes", "model_version", "choices")]


@pytest.mark.parametrize(
    ("path", "fields", "same_as"),
    [
        ("/v1/embeddings", {"output_dimension": 4}, {"dimensions": 4}),
        ("/v1/chat/completions", {"stop": "?", "stop_sequences": ["e"]}, {"stop": ["e"]}),
        ("/v1/chat/completions", {"max_output_tokens": 1}, {"max_tokens": 1}),
    ],
)
def test_a_neighbour_s_name_is_honoured(member, path, fields, same_as):
    assert result(send(member, path, fields)) == result(send(member, path, same_as)) != result(send(member, path, {}))


def test_a_version_in_the_query_runs(member):
    assert [send(member, FINDER, query).json()["model_version"] for query in ("version=1", "")] == ["1", "2"]


@pytest.mark.parametrize(
    ("path", "fields", "advice"),
    [
        (FINDER, "conf=0.9", "threshold"),
        (FINDER, "treshold=0.9", "threshold"),
        ("/v1/embeddings", {"truncate": False}, "truncate"),
        ("/v1/embeddings", {"truncate": None}, "truncate"),
        ("/v1/embeddings", {"normalize": False}, "normalize"),
        ("/v1/chat/completions", {"presense_penalty": 0.5}, "presence_penalty"),
    ],
)
def test_what_cannot_be_honoured_is_rejected(member, path, fields, advice):
    response = send(member, path, fields)
    assert response.status == 400 and advice.encode() in response.body, response


@pytest.mark.parametrize("path", BODIES)
def test_an_unknown_field_is_named(member, path):
    plain, extra = (send(member, path, fields) for fields in (["", "shift=late"] if path == FINDER else [{}, {"shift": "late"}]))
    assert result(plain) == result(extra)
    assert [response.headers.get("x-lineside-ignored") for response in (plain, extra)] == [None, "shift"]
