"""A request cannot take the machine's memory."""

import http.client
import io
import json
import random
import statistics
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import numpy as np
import onnx
import pytest
from harness import Cluster, Member, copy_models
from PIL import Image
from small_pc import (
    exported,
    infer,
    mebibytes,
    note_classifier,
    notes,
    process_id,
    repeating,
    resnet50,
    sampling,
    save,
    spreading,
)

WHOLE = '[batching]\nmode = "off"\n'


def rows(count, mebibytes_each):
    """An input of `spreading`, whose rows give 0, 1, 2 and so on."""
    return np.repeat(np.arange(count, dtype=np.float32)[:, None], 128 * mebibytes_each, axis=1)


def set_budget(member, size):
    (file := member.data_dir.with_name("budget.toml")).write_text(f'[node]\nrun_memory_max = "{size}"\n')
    member.command("config", "push", file)


def assert_too_large(response):
    assert (response.status, response.json()["retryable"]) == (413, False), response
    assert "raise node.run_memory_max" in response.json()["error"]


def test_only_what_is_too_large_by_itself_fails_and_a_setting_lifts_the_limit(tmp_path):
    models = copy_models(tmp_path / "models", ["color"])
    save(models, "whole", spreading(), WHOLE)
    save(models, "rows", spreading())
    with Member(tmp_path, models=models, settings={"LINESIDE__NODE__SESSIONS": "4"}) as press:
        press.wait_for_models(["whole", "rows", "color"])
        set_budget(press, "64MiB")
        press.wait_until(lambda: infer(press, "whole", rows(5, 10)).status != 200)
        assert_too_large(infer(press, "whole", rows(5, 10)))
        assert_too_large(infer(press, "rows", rows(1, 50)))
        assert infer(press, "rows", rows(11, 20)).json()["outputs"][0]["data"] == list(range(11)), "it is split"
        Image.new("RGB", (4000, 3000)).save(photo := io.BytesIO(), "PNG")
        assert_too_large(press.post("/v2/models/color/predict", photo.getvalue()))

        # Only one of these fits at a time.
        with ThreadPoolExecutor(8) as threads:
            assert Counter(threads.map(lambda _: infer(press, "whole", rows(4, 10)).status, range(40))) == {200: 40}

        before = mebibytes(process_id(press), "RssAnon")
        set_budget(press, "1GiB")
        press.wait_until(lambda: infer(press, "whole", rows(5, 60)).status == 200)
        assert mebibytes(process_id(press), "RssAnon") < before + 100, "the memory is returned"
        assert press.post("/v2/models/color/predict", photo.getvalue()).status == 200


def test_a_request_that_is_too_large_for_one_node_runs_on_another(tmp_path):
    with Cluster(tmp_path, [], {"LINESIDE__GATEWAY__BALANCING": "round_robin"}) as cluster:
        save(cluster.models, "whole", spreading(), WHOLE)
        small = cluster.add("small", settings={"LINESIDE__NODE__RUN_MEMORY_MAX": "64MiB"})
        small.wait_for_models(["whole"])
        assert_too_large(infer(small, "whole", rows(1, 50)))
        cluster.add("large", "node")
        cluster.wait_until(lambda: infer(small, "whole", rows(1, 50)).status == 200)
        assert {infer(small, "whole", rows(1, 50)).status for _ in range(8)} == {200}


def test_a_table_of_texts_runs_in_pieces_and_equals_scikit_learn(tmp_path):
    classifier, texts = note_classifier(), ["#", "Pump # WORD7", *notes(2500)]
    save(tmp_path / "models", "notes", exported(classifier))
    # Whole, it takes 200 MB for each tensor.
    with Member(tmp_path, models=tmp_path / "models", settings={"LINESIDE__NODE__RUN_MEMORY_MAX": "128MiB"}) as press:
        press.wait_for_models(["notes"])
        served = press.call("/v2/models/notes/predict", [[text] for text in texts])["rows"]
        scores = [row["scores"]["worn"] for row in served]
        np.testing.assert_allclose(scores, classifier.predict_proba(texts)[:, 1], atol=1e-5)
        assert np.ptp(scores) > 0.1


class CappedMember(Member):
    """Sees a cgroup of 1 GB, in a mount namespace of its own. The test, not the kernel, holds it to that."""

    def command_line(self):
        cap = 'mount -t tmpfs none /sys/fs/cgroup && echo 1000000000 >/sys/fs/cgroup/memory.max && exec "$@"'
        return ["unshare", "--map-root-user", "--mount", "sh", "-c", cap, "sh", *super().command_line()]


@pytest.mark.full
def test_a_member_of_1_gb_updates_two_models_under_load_and_survives_the_largest_requests(tmp_path):
    models, network = copy_models(tmp_path / "models", ["sentences"]), resnet50()
    save(models, "resnet50", network)
    save(models, "notes", exported(note_classifier()))
    save(models, "whole", exported(note_classifier()), WHOLE)
    save(models, "spread", spreading(), WHOLE)
    settings = {"LINESIDE__NODE__SESSIONS": "2", "LINESIDE__GATEWAY__DEADLINE_MAX": "2m"}
    press = CappedMember(tmp_path, models=models, settings=settings)

    def images(count):
        return infer(press, "resnet50", np.zeros((count, 3, 224, 224), np.float32), "gpu_0/data_0", timeout_s=120)

    def texts():
        return press.post("/v1/embeddings", {"model": "sentences", "input": notes(8)})

    with sampling(process_id(press.spawn())) as samples, press:
        press.wait_for_models(["sentences", "resnet50", "notes", "whole", "spread"])
        with repeating(lambda: images(1), 2) as of_images, repeating(texts, 2) as of_texts:
            for name, model in ("resnet50", network), ("sentences", onnx.load(models / "sentences/1/model.onnx")):
                model.doc_string = "retrained"
                save(models, name, model, version=2)
            press.wait_for_models(["resnet50/versions/2", "sentences/versions/2"])
        assert set(of_images) == set(of_texts) == {200}

        table, patient = [[text] for text in notes(100_000)], {"X-Request-Timeout-Ms": "120000"}
        assert_too_large(press.post("/v2/models/whole/predict", table, patient))
        assert_too_large(infer(press, "spread", np.zeros((1, 16_000_000), np.float32)))
        with ThreadPoolExecutor(2) as threads:
            largest = [threads.submit(images, 111), threads.submit(press.post, "/v2/models/notes/predict", table, patient)]
        assert [one.result().status for one in largest] == [200, 200]
        assert images(1).status == texts().status == 200
    print(f"peak: {max(samples):.0f} MiB")
    assert max(samples) < 1e9 / 2**20


@pytest.mark.full
def test_requests_of_random_lengths_leave_the_memory_flat(tmp_path):
    graph = "net (float[n, m] x) => (float[n] y) { a = Relu (x) b = Add (a, x) y = ReduceMax <axes = [1], keepdims = 0> (b) }"
    save(tmp_path / "models", "net", onnx.parser.parse_model('<ir_version: 8, opset_import: ["": 13]>' + graph))
    chance, samples = random.Random(1), []
    with Member(tmp_path, models=tmp_path / "models") as press, closing(http.client.HTTPConnection(press.http)) as connection:
        press.wait_for_models(["net"])
        for count in range(100_000):
            shape = [chance.randint(1, 4), chance.randint(1, 20_000)]
            size = 4 * shape[0] * shape[1]
            tensor = {"name": "x", "datatype": "FP32", "shape": shape, "parameters": {"binary_data_size": size}}
            head = json.dumps({"inputs": [tensor]}).encode()
            connection.request("POST", "/v2/models/net/infer", head + bytes(size), {"Inference-Header-Content-Length": len(head)})
            response = connection.getresponse()
            assert (response.status, b'"data"' in response.read()) == (200, True)
            if count % 1000 == 0:
                samples.append(mebibytes(process_id(press), "RssAnon"))
    early, late = statistics.median(samples[10:20]), statistics.median(samples[-10:])
    print(f"private MiB: {early:.1f} in the second tenth, {late:.1f} in the last")
    assert late < early + 4, samples


def test_an_idle_member_returns_the_memory_of_a_burst(tmp_path):
    with Member(tmp_path, models=copy_models(tmp_path / "models", ["add"])) as press:
        press.wait_for_models(["add"])
        used = lambda: mebibytes(process_id(press), "RssAnon")
        before, body = used(), b'{"a": [1], "b": [2]}'.ljust(12 << 20)
        # During the burst, because the allocator may return some of the memory before the last response arrives.
        with sampling(process_id(press)) as samples, ThreadPoolExecutor(8) as threads:
            assert set(threads.map(lambda _: press.post("/v2/models/add/generate", body).status, range(24))) == {200}
        assert max(samples) > min(samples) + 24
        press.wait_until(lambda: used() < before + 24)
