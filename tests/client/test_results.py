"""Both clients give what the raw API, tritonclient and openai give."""

import io
import json
import random
from dataclasses import asdict

import lineside_client as lineside
import numpy as np
import openai
import pandas as pd
import pytest
import tritonclient.http as triton
from fake import forward, respond
from harness import ROOT, random_seed, request
from lineside_client import Tensor
from lineside_client._image import encode
from PIL import Image
from tritonclient.utils import np_to_triton_dtype

SAMPLES = ROOT / "models/samples"
SCRATCH = SAMPLES / "surface-defects/scratch-00.png"
ADDENDS = {"a": np.array([1, 2], "f4"), "b": np.array([3, 4], "f4")}
LATER = "2099-01-01T00:00:00Z"


@pytest.fixture(scope="module")
def reference(cluster):
    with openai.OpenAI(base_url=f"http://{cluster.founder.http}/v1", api_key="none") as client:
        yield client


def extremes():
    """An input of `echo` for every datatype."""
    arrays = {"in_bool": np.array([True, False]), "in_bytes": np.array([b"", b"a\0b", "é".encode()], object)}
    for bits in (8, 16, 32, 64):
        for name in (f"uint{bits}", f"int{bits}"):
            arrays[f"in_{name}"] = np.array([np.iinfo(name).min, 1, np.iinfo(name).max], name)
        if bits > 8:
            arrays[f"in_fp{bits}"] = np.array([np.finfo(f"float{bits}").max, 0.1, -np.inf], f"float{bits}")
    return arrays


def test_predict_takes_a_path_bytes_or_a_file(client, press):
    expected = press.call("/v2/models/surface-defects/predict?top_k=2", SCRATCH.read_bytes())
    for image in (SCRATCH, str(SCRATCH), SCRATCH.read_bytes(), io.BytesIO(SCRATCH.read_bytes())):
        result = client.predict("surface-defects", image, top_k=2, version=1)
        assert result.raw == expected
        assert (result.model, result.version, result.verdict) == ("surface-defects", "1", "NOK")
        assert [asdict(label) for label in result.labels] == expected["labels"]
    assert [label.label for label in client.predict("surface-defects", SCRATCH, threshold=0.5).labels] == ["scratch"]


def test_predict_gives_boxes_anomalies_and_rows(client, press):
    tray = max((SAMPLES / "tray-inspection").glob("*.png")).read_bytes()
    result, expected = client.predict("tray-inspection", tray), press.call("/v2/models/tray-inspection/predict", tray)
    assert result.boxes and [list(box.box) for box in result.boxes] == [box["box"] for box in expected["boxes"]]
    assert (result.verdict, result.reasons) == (expected["verdict"], expected.get("reasons", []))

    gravel = (ROOT / "models/references/gravel-stained-53x69.png").read_bytes()
    result, expected = client.predict("anomaly", gravel, heatmap=True), press.call("/v2/models/anomaly/predict?heatmap", gravel)
    assert (asdict(result.anomaly), result.raw["heatmap"]) == (expected["anomaly"], expected["heatmap"])

    record = {"temperature": 70, "pressure": 3}
    assert client.predict("table-classes", record).raw == press.call("/v2/models/table-classes/predict", record)


def test_predict_sends_the_part_number(connect, fake, press):
    gateway = fake(forward(press))
    assert connect(gateway.url, discover=False).predict("surface-defects", SCRATCH, part="A&7/é").verdict == "NOK"
    assert gateway.requests[0].path.endswith("/predict?part=A%267%2F%C3%A9")


def test_a_request_carries_its_id_and_its_trace(connect, fake, press):
    gateway, trace = fake(forward(press)), f"00-{'1' * 32}-{'2' * 16}-01"
    client = connect(gateway.url, discover=False)
    client.predict("surface-defects", SCRATCH, request_id="part-7", traceparent=trace)
    client.embed("embed", "hot", request_id="part-7", traceparent=trace)
    client.generate("talk", "hello", max_tokens=1, request_id="part-7", traceparent=trace)
    client.submit_job("add", ADDENDS, request_id="part-7", traceparent=trace)
    assert {(one.headers["X-Request-Id"], one.headers["traceparent"]) for one in gateway.requests} == {("part-7", trace)}
    assert connect(f"http://{press.http}").infer("add", ADDENDS, request_id="part-8").request_id == "part-8"
    with pytest.raises(ValueError, match="request_id"):
        client.infer("add", ADDENDS, request_id="part 9")


def test_a_data_frame_is_a_table(client):
    rows = [{"pressure": 3, "temperature": 70.5}, {"pressure": 9, "temperature": 20.0}]
    assert client.predict("table-classes", pd.DataFrame(rows)) == client.predict("table-classes", {"rows": rows})
    job = client.wait_job(client.submit_job("table-classes", pd.DataFrame(rows)).id)
    assert job.output["rows"] == client.predict("table-classes", {"rows": rows}).raw["rows"]


def test_a_data_frame_gives_each_input_a_column_and_its_gaps_are_null(client, connect, fake):
    columns = {"pressure": [3, 9], "temperature": [70, 20]}
    labels = lambda inputs: client.infer("table-classes", inputs, outputs=["output_label"])["output_label"].tolist()
    assert labels(pd.DataFrame(columns)) == labels({name: [[value] for value in column] for name, column in columns.items()})
    gateway = fake(respond(200, {"model_name": "table", "model_version": "1"}))
    frame = pd.DataFrame({"number": [1.5, None], "flag": pd.array([True, None], "boolean"), "text": [None, "a"]})
    connect(gateway.url, discover=False).predict("table", frame)
    rows = [{"number": 1.5, "flag": True, "text": None}, {"number": None, "flag": None, "text": "a"}]
    assert json.loads(gateway.requests[0].body) == {"rows": rows}


def test_a_model_without_label_names_has_indices(connect, fake):
    found = {"index": 2, "score": 0.5}
    response = {"model_name": "timm", "model_version": "1", "labels": [found], "boxes": [found | {"box": [0, 0, 1, 1]}]}
    result = connect(fake(respond(200, response)).url, discover=False).predict("timm", SCRATCH)
    assert [(one.label, one.index) for one in [*result.labels, *result.boxes]] == [(None, 2)] * 2


def test_numpy_values_are_sent_as_json(client):
    record = {"temperature": np.float32(70), "pressure": np.int64(3)}
    assert client.predict("table-classes", record) == client.predict("table-classes", {"temperature": 70, "pressure": 3})
    job = client.submit_job("embed", {"texts": Tensor.from_list(["hot", "é"], "BYTES")})
    assert [row["embedding"] for row in client.wait_job(job.id).output["data"]] == client.embed("embed", ["hot", "é"]).vectors


def test_an_inference_tells_which_outputs_it_has(client):
    result = client.infer("add", ADDENDS)
    assert "sum" in result and "product" not in result


def test_infer_equals_tritonclient_for_every_datatype(client, press):
    arrays = extremes()
    describe = lambda name, array: triton.InferInput(name, array.shape, np_to_triton_dtype(array.dtype))
    inputs = [describe(name, array).set_data_from_numpy(array) for name, array in arrays.items()]
    with triton.InferenceServerClient(press.http) as other:
        expected = other.infer("echo", inputs)
    outputs = client.infer("echo", arrays).outputs
    assert len(outputs) == 13
    for name, tensor in outputs.items():
        np.testing.assert_array_equal(tensor.numpy(), expected.as_numpy(name), strict=True)
        assert tensor.tolist() == expected.as_numpy(name).tolist()
    assert list(client.infer("echo", arrays, outputs=["out_int8", "out_bool"]).outputs) == ["out_int8", "out_bool"]


def test_bf16_is_widened(client, press):
    name = press.fetch("/v2/models/echo-bf16").json()["inputs"][0]["name"]
    [output] = client.infer("echo-bf16", {name: Tensor("BF16", (2,), b"\x80\x3f\x20\xc0")}).outputs.values()
    assert output.tolist() == output.numpy().tolist() == [1.0, -2.5]


def test_lists_and_arrays_of_any_layout_give_the_same_tensor():
    chance = random.Random(random_seed())
    for _ in range(300):
        values = chance.choice(list(extremes().values()))
        shape = [chance.randint(1, 3) for _ in range(chance.randint(0, 4))]
        array = np.resize(values, shape).T
        swapped = array.astype(array.dtype.newbyteorder(">"))
        tensor = Tensor.from_list(array.tolist(), np_to_triton_dtype(array.dtype))
        assert tensor == Tensor.from_numpy(array) == Tensor.from_numpy(swapped)
        assert tensor.tolist() == tensor.numpy().tolist() == array.tolist()
    assert Tensor.from_numpy(np.zeros((2, 0), "f4")).tolist() == [[], []]


def test_a_sequence_keeps_its_state(client):
    step = lambda **flags: client.infer("accumulate", {"x": np.array([2], "f4")}, parameters={"sequence_id": 7, **flags})
    assert [step(sequence_start=True)["total"].tolist(), step(sequence_end=True)["total"].tolist()] == [[2], [4]]


def test_embed_equals_openai(client, reference):
    texts = ["bearing is hot", "Scratch on the plate"]
    result = client.embed("embed", texts, dimensions=8)
    expected = reference.embeddings.create(model="embed", input=texts, dimensions=8)
    np.testing.assert_array_equal(np.float32(result.vectors), np.array([row.embedding for row in expected.data], "f4"))
    assert result.usage.prompt_tokens == expected.usage.prompt_tokens
    assert len(client.embed("embed", texts[0]).vectors) == 1


@pytest.mark.parametrize("model", ["talk", "lines"])
def test_generate_equals_openai(client, reference, model):
    messages = [{"role": "user", "content": "hi"}]
    expected = reference.chat.completions.create(model=model, messages=messages, max_tokens=5)
    result = client.generate(model, "hi", max_tokens=5)
    assert (result.text, result.finish_reason) == (expected.choices[0].message.content, expected.choices[0].finish_reason)
    assert asdict(result.usage).items() <= expected.usage.model_dump().items()
    texts = [part.text for part in client.generate_stream(model, messages, max_tokens=5) if part.text]
    assert len(texts) >= 3 and "".join(texts) == result.text


def test_generate_gives_reasoning_and_tool_calls(client):
    tools = [{"type": "function", "function": {"name": "stop", "parameters": {"type": "object"}}}]
    result = client.generate("clerk", "hi", tools=tools)
    [call] = result.tool_calls
    assert (result.reasoning, result.finish_reason, result.dropped) == ("hm", "tool_calls", None)
    assert call.id and (call.name, json.loads(call.arguments)) == ("stop", {"line": 4})
    assert client.generate("talk", "hi", tools=tools, max_tokens=1).dropped == "tools"


def test_jobs_run_and_fail(client, press):
    assert client.wait_job(client.submit_job("add", ADDENDS).id).output["sum"] == [4, 6]
    job = client.wait_job(client.submit_job("surface-defects", {"image": SCRATCH}).id, timeout=30)
    assert job.output["verdict"] == "NOK"
    assert client.get_job(job.id).raw == request(press.http, "GET", f"/v1/predictions/{job.id}").json()
    with pytest.raises(lineside.JobFailed, match="add-fails failed") as caught:
        client.wait_job(client.submit_job("add-fails", ADDENDS).id)
    assert (caught.value.code, caught.value.job.status) == ("JOB_FAILED", "failed")


def test_jobs_are_listed_and_cancelled(client, gate):
    ids = [client.submit_job("add", ADDENDS, scheduled_at=LATER).id for _ in range(3)]
    first = client.list_jobs(status="starting", limit=2)
    second = client.list_jobs(status="starting", limit=2, cursor=first.cursor)
    assert sorted(job.id for job in first.jobs + second.jobs) == sorted(ids)
    assert (len(first.jobs), second.cursor, second.missing) == (2, None, [])
    with pytest.raises(lineside.DeadlineExceeded, match="is not cancelled"):
        client.wait_job(ids[0], timeout=0.1)
    # Twice, as after a lost response.
    assert {client.cancel_job(one).status for one in ids * 2} == {"canceled"}
    with pytest.raises(lineside.JobFailed, match="JOB_CANCELED"):
        client.wait_job(ids[0])


def test_errors_have_the_gateway_s_code_in_both_formats(client, press):
    for call, kind, code, executed in [
        (lambda: client.infer("nope", ADDENDS), lineside.NotFound, "MODEL_NOT_FOUND", "no"),
        (lambda: client.embed("nope", "text"), lineside.NotFound, "MODEL_NOT_FOUND", "no"),
        (lambda: client.get_job("nope"), lineside.NotFound, "JOB_NOT_FOUND", "no"),
        (lambda: client.infer("add", {"a": np.array([1], "i1")}), lineside.InvalidRequest, "INVALID_PARAMS", "no"),
        (lambda: client.infer("add-fails", ADDENDS), lineside.InferenceFailed, "INFERENCE_FAILED", "yes"),
        (lambda: client.predict("surface-defects", b"GIF89a"), lineside.InvalidRequest, "UNSUPPORTED_MEDIA_TYPE", "no"),
        (lambda: list(client.generate_stream("lines", "a" * 9000)), lineside.InvalidRequest, "INVALID_PARAMS", "no"),
    ]:
        with pytest.raises(kind) as caught:
            call()
        error = caught.value
        assert (error.code, error.executed, error.gateway) == (code, executed, f"http://{press.http}")
        assert error.request_id and error.status


def test_bad_arguments_are_rejected_with_advice(client, connect):
    for call, advice in [
        (lambda: connect("localhost:8080"), "write it like"),
        (lambda: connect([]), "at least one"),
        (lambda: connect(["https://localhost", "http://localhost"]), "https:// for all"),
        (lambda: connect("http://me:secret@localhost"), "use api_key"),
        (lambda: connect(ca="ca.pem"), "use https://"),
        (lambda: connect(api_key="lsk_secret\n"), "strip"),
        (lambda: connect(timeout=0), "positive"),
        (lambda: client.infer("..", ADDENDS), "not a model's name"),
        (lambda: client.infer("add", {"a": np.array([1j])}), "astype"),
        (lambda: client.predict("color", [0]), "a PIL image or a numpy array"),
        (lambda: client.generate("talk", "hi", n=2), "option n"),
        (lambda: client.submit_job("add", ADDENDS, idempotency_key="ä"), "visible ASCII"),
        (lambda: Tensor.from_list([[1], [1, 2]], "INT8"), "same length"),
        (lambda: Tensor.from_list([300], "INT8"), "does not fit"),
    ]:
        with pytest.raises((ValueError, TypeError), match=advice) as caught:
            call()
        assert "secret" not in str(caught.value)


def test_predict_takes_pixels_in_a_stated_order(client):
    file = SAMPLES / "tray-inspection/good.png"
    image = Image.open(file).convert("RGB")
    expected, rgb = client.predict("part-finder", file).raw, np.asarray(image)
    assert expected["boxes"]
    for pixels, channels in [(image, None), (rgb, "RGB"), (rgb[:, :, ::-1], "BGR")]:
        assert client.predict("part-finder", pixels, channels=channels).raw == expected
        job = client.submit_job("part-finder", {"image": pixels}, channels=channels)
        assert client.wait_job(job.id).output["boxes"] == expected["boxes"]
    for pixels, advice in [(rgb, "BGR"), (rgb / 255, "uint8"), (rgb.transpose(2, 0, 1), "shape")]:
        with pytest.raises((TypeError, ValueError), match=advice):
            client.predict("part-finder", pixels)


@pytest.mark.parametrize(("shape", "dtype"), [((3, 5), "u1"), ((3, 5), "u2"), ((3, 5, 3), "u1"), ((3, 5, 4), "u1")])
def test_pillow_reads_back_an_array(shape, dtype):
    array = np.random.default_rng(1).integers(np.iinfo(dtype).max, size=shape, dtype=dtype)
    decoded = lambda channels: np.asarray(Image.open(io.BytesIO(encode(array, channels))))
    assert np.array_equal(decoded("RGB"), array)
    assert np.array_equal(decoded("BGR"), array[..., [2, 1, 0, 3][: shape[2]]] if len(shape) == 3 else array)


def test_a_job_with_half_floats_is_rejected_at_once(client):
    with pytest.raises(lineside.InvalidRequest, match="respond-async"):
        client.submit_job("echo-bf16", {"in_bf16": np.array([1], "f2")})


def test_an_unknown_job_is_named_as_it_was_written(client):
    with pytest.raises(lineside.NotFound, match="no such/job"):
        client.get_job("no such/job")
