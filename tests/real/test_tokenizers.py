"""Entities are found wherever a word begins, and a verdict needs the model's own tokenizer."""

import json

import numpy
import onnx
import pytest
from harness import Member
from onnx import TensorProto, helper, numpy_helper
from tokenizers import Tokenizer, models, pre_tokenizers

NAMES = ["Acme", "名古屋", "สมชาย"]
PIECES = ["<unk>", "▁", "▁pump", "(", ")", ",", "昨日", "で", "ปั๊ม", "▁Acme", *NAMES]
VERDICT = "[classify.verdict]\nok = ['O']"
# Whether it labels whole texts, its spare rows for tokens, and its settings.
MODELS = {
    "names": (False, 0, ""),
    "foreign": (True, 100, VERDICT),
    "confirmed": (True, 100, f"[classify]\ntokenizer = 'tokenizer.json'\n{VERDICT}"),
}


def write(folder, is_pooled, spare, settings):
    folder.mkdir(parents=True)
    tags = numpy.array([[0, 8] if piece.lstrip("▁") in NAMES else [8, 0] for piece in PIECES + [""] * spare], "f4")
    pool = helper.make_node("ReduceMean", ["each"], ["logits"], axes=[1], keepdims=0)
    last = pool if is_pooled else helper.make_node("Identity", ["each"], ["logits"])
    graph = helper.make_graph(
        [helper.make_node("Gather", ["tags", "input_ids"], ["each"]), last],
        "tagger",
        [helper.make_tensor_value_info("input_ids", TensorProto.INT64, ["n", "s"])],
        [helper.make_tensor_value_info("logits", TensorProto.FLOAT, ["n", 2] if is_pooled else ["n", "s", 2])],
        [numpy_helper.from_array(tags, "tags")],
    )
    onnx.save(helper.make_model(graph, ir_version=8, opset_imports=[helper.make_opsetid("", 17)]), folder / "model.onnx")
    architecture = f"XLMRobertaFor{'Sequence' if is_pooled else 'Token'}Classification"
    (folder / "config.json").write_text(json.dumps({"architectures": [architecture], "id2label": {0: "O", 1: "B-ORG"}}))
    tokenizer = Tokenizer(models.Unigram([(piece, -1.0) for piece in PIECES], unk_id=0))
    tokenizer.pre_tokenizer = pre_tokenizers.Sequence([pre_tokenizers.WhitespaceSplit(), pre_tokenizers.Metaspace()])
    tokenizer.save(str(folder / "tokenizer.json"))
    (folder / "model.toml").write_text(settings)


@pytest.fixture(scope="module")
def member(tmp_path_factory):
    home = tmp_path_factory.mktemp("tokenizers")
    for name, model in MODELS.items():
        write(home / "models" / name, *model)
    with Member(home, models=home / "models") as member:
        member.wait_for_models(["names", "confirmed"])
        yield member


@pytest.mark.parametrize("text", ["pump Acme", "pump\nAcme\tAcme,", "pump (Acme)", "昨日名古屋で", "名古屋でAcme", "ปั๊มสมชาย"])
def test_every_tagged_name_is_an_entity(member, text):
    found = [entity["text"] for entity in member.call("/v2/models/names/predict", {"text": text})["entities"]]
    assert sorted(found) == [name for name in sorted(NAMES) for _ in range(text.count(name))]


def test_a_verdict_needs_a_small_tokenizer_confirmed(member):
    reasons = lambda: {row["name"]: row.get("reason", "") for row in member.call("/v2/repository/index", {})}
    member.wait_until(lambda: "another model's" in reasons()["foreign"])
    assert member.call("/v2/models/confirmed/predict", {"text": "pump"})["verdict"] == "OK"
