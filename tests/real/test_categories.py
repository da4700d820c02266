"""Categories reach a pipeline of scikit-learn as it knows them, and a row with an unknown one does not pass."""

import csv
import io

import numpy
import pytest
from harness import Member
from skl2onnx import convert_sklearn
from skl2onnx.common.data_types import FloatTensorType, Int64TensorType, StringTensorType
from sklearn.compose import make_column_transformer
from sklearn.impute import SimpleImputer
from sklearn.linear_model import LogisticRegression
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import OneHotEncoder, OrdinalEncoder, StandardScaler

INPUTS = {"heat": FloatTensorType, "tool": StringTensorType, "shift": StringTensorType, "line": Int64TensorType}
TOOLS = [" drill", "drill", "mill  ", "Fra\u0308ser", "Нож", 'tap, 1/4"']
SHIFTS = ["True", "False", "010"]
ENCODERS = {
    "one-hot": lambda: OneHotEncoder(handle_unknown="ignore"),
    "ordinal": lambda: OrdinalEncoder(handle_unknown="use_encoded_value", unknown_value=-1),
    "imputed": lambda: make_pipeline(
        SimpleImputer(missing_values="?", strategy="constant", fill_value="drill"), OneHotEncoder(handle_unknown="ignore")
    ),
    "strict": OneHotEncoder,
}
RANDOM = numpy.random.default_rng(1)
ROWS = [[RANDOM.integers(99) / 2, TOOLS[RANDOM.integers(6)], SHIFTS[RANDOM.integers(3)], at % 3 * 10] for at in range(200)]


def fitted(encoder):
    steps = (StandardScaler(), [0]), (encoder, [1, 2]), (OneHotEncoder(handle_unknown="ignore"), [3])
    model = make_pipeline(make_column_transformer(*steps), LogisticRegression(C=10))
    return model.fit(numpy.array(ROWS, object), ["worn" if row[1] in TOOLS[::3] else "good" for row in ROWS])


MODELS = {name: fitted(encoder()) for name, encoder in ENCODERS.items()}


@pytest.fixture(scope="module")
def member(tmp_path_factory):
    home = tmp_path_factory.mktemp("categories")
    (home / "models").mkdir()
    for name, model in MODELS.items():
        graph = convert_sklearn(model, initial_types=[(key, kind([None, 1])) for key, kind in INPUTS.items()], target_opset=17)
        (home / f"models/{name}.onnx").write_bytes(graph.SerializeToString())
        (home / f"models/{name}.toml").write_text("[table.verdict]\nok = ['good', 'worn']")
    with Member(home, models=home / "models") as member:
        member.wait_for_models(list(MODELS))
        yield member


def predict(member, model, body):
    return member.post(f"/v2/models/{model}/predict", body)


@pytest.mark.parametrize("model", MODELS)
def test_the_rows_of_training_get_the_librarys_probabilities(member, model):
    file = io.StringIO()
    csv.writer(file).writerows([INPUTS, *ROWS])
    expected = MODELS[model].predict_proba(numpy.array(ROWS, object))[:, 0]
    for body in (file.getvalue().encode(), {"rows": ROWS}):
        response = predict(member, model, body).json()
        assert [row["scores"]["good"] for row in response["rows"]] == pytest.approx(expected, abs=1e-4)
        assert response["verdict"] == "OK"


@pytest.mark.parametrize("model", ["one-hot", "ordinal", "imputed"])
def test_an_unknown_category_is_reported_and_fails_its_row(member, model):
    rows = [[1, "mill", "True", 10], [1, "drill", "TRUE", 10], [1, "010", "10", 5], [1, "?", "True", 0]]
    marker = None if model == "imputed" else {"tool": "?"}
    unknown = [None, {"shift": "TRUE"}, {"tool": "010", "shift": "10", "line": "5"}, marker]
    response = predict(member, model, {"rows": rows}).json()
    assert [row.get("unknown_categories") for row in response["rows"]] == unknown
    assert [row["verdict"] for row in response["rows"]] == ["NOK" if values else "OK" for values in unknown]


def test_an_encoder_that_rejects_a_category_is_explained(member):
    response = predict(member, "strict", b"heat,tool,shift,line\n1,drill,True,0\n1,saw,True,0")
    assert response.status == 400 and 'line 3, column "tool": "saw" is a category' in response.json()["error"], response
