"""scikit-learn, XGBoost and LightGBM, fitted to simulated machine readings."""

import json

import lightgbm
import numpy
import onnxmltools
import pandas
import xgboost
from onnxmltools.convert.common.data_types import FloatTensorType
from skl2onnx import to_onnx
from sklearn.compose import make_column_transformer
from sklearn.ensemble import GradientBoostingRegressor, RandomForestClassifier
from sklearn.linear_model import LogisticRegression
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import OneHotEncoder, StandardScaler

from .common import recipe

ROWS_COMPARED = 8


def readings(missing=False):
    """A frame of three columns, and the wear of each row, from about -3 to 3."""
    random = numpy.random.default_rng(1)
    normal = random.normal(size=(300, 3))
    values = (normal * [12, 0.8, 200] + [70, 5, 1400]).round(2)
    wear = normal @ [1, -0.7, 0.4] + random.normal(0, 0.4, len(normal))
    if missing:
        values[random.random(values.shape) < 0.2] = numpy.nan
        # So that a missing value does not give the result of a zero.
        wear += 2 * numpy.isnan(values[:, 0])
    return pandas.DataFrame(values, columns=["temperature", "pressure", "speed"]), wear


def grades(wear):
    return numpy.digitize(wear, [-0.5, 0.8])


def condition(wear):
    return numpy.array(["good", "worn", "broken"])[grades(wear)]


def single(frame):
    return frame.astype(dict.fromkeys(frame.select_dtypes("float").columns, "float32"))


def class_rows(model, inputs):
    names = [str(name) for name in model.classes_]
    return [
        {"label": names[index], "index": index, "score": scores[index], "scores": dict(zip(names, scores, strict=True))}
        for scores in model.predict_proba(inputs[:ROWS_COMPARED]).tolist()
        for index in [int(numpy.argmax(scores))]
    ]


def table_cases(folder, graph, frame, rows, has_names):
    """The first rows in every form of request. A model that was fitted to an array has no column names."""
    (folder / "model.onnx").write_bytes(graph.SerializeToString())
    frame = frame[:ROWS_COMPARED]
    records = json.loads(frame.to_json(orient="records" if has_names else "values"))
    requests = [records, {"rows": records}]
    files = [frame.to_csv(index=False, header=has_names)]
    files.append("\ufeff" + frame.to_csv(index=False, header=has_names, sep=";", decimal=",", lineterminator="\r\n"))
    cases = [{"json": request, "expected": {"rows": rows}} for request in requests]
    if has_names:
        # Columns are found by name, in any order.
        files.append(frame[frame.columns[::-1]].to_csv(index=False))
        cases.append({"json": records[0], "expected": {"rows": rows[:1]}})
    return cases + [{"body": file, "content_type": "text/csv", "expected": {"rows": rows}} for file in files]


@recipe("tables")
def sklearn_frame(folder):
    frame, wear = readings()
    frame.columns = ["Temp (°C)", "Öl-Druck", "speed 1/min"]
    frame["machine type"] = pandas.Series(numpy.resize(["press", "Fräse", "lathe, old"], len(frame)), dtype=object)
    columns = make_column_transformer((StandardScaler(), list(frame.columns[:3])), (OneHotEncoder(), ["machine type"]))
    model = make_pipeline(columns, RandomForestClassifier(20, max_depth=5, random_state=1))
    model.fit(single(frame), condition(wear + (frame["machine type"] == "Fräse")))
    return table_cases(folder, to_onnx(model, single(frame)[:1]), frame, class_rows(model, single(frame)), has_names=True)


@recipe("tables")
def sklearn_array(folder):
    frame, wear = readings()
    array = frame.to_numpy("float32")
    # Classes that are numbers, but not their own indexes.
    model = make_pipeline(StandardScaler(), LogisticRegression()).fit(array, 10 * grades(wear) + 10)
    graph = to_onnx(model, array[:1], options={"zipmap": False})
    return table_cases(folder, graph, frame, class_rows(model, array), has_names=False)


@recipe("tables")
def sklearn_regressor(folder):
    frame, wear = readings()
    array = frame.to_numpy("float32")
    model = GradientBoostingRegressor(n_estimators=20, random_state=1).fit(array, 100 * wear)
    rows = [{"value": value} for value in model.predict(array[:ROWS_COMPARED]).tolist()]
    return table_cases(folder, to_onnx(model, array[:1]), frame, rows, has_names=False)


def boosted(folder, model, classes, convert):
    frame, wear = readings(missing=True)
    array = frame.to_numpy("float32")
    graph = convert(model.fit(array, classes(wear)), initial_types=[("input", FloatTensorType([None, 3]))])
    return table_cases(folder, graph, frame, class_rows(model, array), has_names=False)


@recipe("tables")
def xgboost_missing(folder):
    return boosted(folder, xgboost.XGBClassifier(n_estimators=20, max_depth=3), grades, onnxmltools.convert_xgboost)


@recipe("tables")
def lightgbm_missing(folder):
    return boosted(folder, lightgbm.LGBMClassifier(n_estimators=20, verbose=-1), condition, onnxmltools.convert_lightgbm)


@recipe("tables", committed=True)
def table_classes(folder):
    frame, wear = readings()
    frame = frame[["temperature", "pressure"]]
    model = make_pipeline(make_column_transformer((StandardScaler(), list(frame.columns))), LogisticRegression())
    model.fit(single(frame), numpy.where(wear > 0.5, "worn", "good"))
    graph = to_onnx(model, single(frame)[:1], "table-classes")
    return table_cases(folder, graph, frame, class_rows(model, single(frame)), has_names=True)
