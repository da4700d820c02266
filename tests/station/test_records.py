"""Inspection records: by every route, across a cluster, over a restart, and for whom."""

import base64
import contextlib
import csv
import io
import shutil
import struct
import subprocess

import pytest
from harness import ROOT, Member, copy_models, free_port, request
from line import PROGRAM, Line, station
from parts import Part, Scene
from records import Records

EVERY_MODEL = '[records]\nmodels = ["*"]\nok_image_share = 0\n'
PIPELINE = ["tray-inspection", "part-finder", "surface-defects"]
TRAY = (ROOT / "models/samples/tray-inspection/scratched.png").read_bytes()
PREDICT = "/v2/models/reader/predict"


def photo(number, is_bad=True):
    scene = Scene()
    scene.part = Part(number, is_bad)
    return scene.file("PNG")


def predict(member, part, is_bad=True):
    return member.call(f"{PREDICT}?part={part}", photo(1, is_bad))


def metric(member, name):
    lines = member.fetch("/metrics").body.decode().splitlines()
    return next(float(line.split()[1]) for line in lines if line.startswith(f"lineside_records_{name} "))


@pytest.fixture(scope="module")
def line(tmp_path_factory, models):
    home = tmp_path_factory.mktemp("records")
    repository = copy_models(shutil.copytree(models, home / "models"), [*PIPELINE, "add"])
    (home / "folder").mkdir()
    folder = f'[[brokers]]\nname = "in"\nkind = "folder"\nurl = "{home}/folder"\nmodel = "reader"\n'
    with Line(home, [EVERY_MODEL, folder], models=repository) as line:
        line.wait_for_models(["reader", *PIPELINE, "add"])
        yield line


@pytest.fixture(scope="module")
def records(line):
    return Records.with_new_key(line)


def field(number, content):
    """A protobuf field with a length."""
    length, size = b"", len(content)
    while size > 127:
        length, size = length + bytes([size & 127 | 128]), size >> 7
    return bytes([number << 3 | 2]) + length + bytes([size]) + content


def test_each_route_gives_one_record_with_the_image_as_it_came(line, records):
    images = {route: photo(number) for number, route in enumerate(["query", "header", "form", "json-rpc", "job", "part.png"])}
    line.call(f"{PREDICT}?part=query", images["query"])
    line.post(PREDICT, images["header"], {"X-Lineside-Part": "header"})
    head = b'--cut\r\nContent-Disposition: form-data; name="%s"\r\n\r\n'
    form = head % b"part" + b"form\r\n" + head % b"image" + images["form"] + b"\r\n--cut--\r\n"
    line.post(PREDICT, form, {"Content-Type": "multipart/form-data; boundary=cut"})
    params = {"model": "reader", "image": base64.b64encode(images["json-rpc"]).decode(), "part": "json-rpc"}
    line.call("/rpc", {"jsonrpc": "2.0", "id": 1, "method": "predict", "params": params})
    line.post(PREDICT, images["job"], {"X-Lineside-Part": "job", "Prefer": "respond-async"})
    (line.data_dir.parent / "folder/part.png").write_bytes(images["part.png"])

    line.wait_until(lambda: images.keys() <= {record["part"] for record in records.all(model="reader")})
    found = [record for record in records.all(model="reader") if record["part"] in images]
    assert len(found) == len(images)
    assert {record["part"]: records.image(record) for record in found} == images
    assert {(record["verdict"], record["version"], record["member"]) for record in found} == {("nok", "1", "line")}


def test_a_pipeline_is_recorded_also_as_tensors_and_raw_tensors_are_not(line, records):
    tensors = [{"name": name, "datatype": "FP32", "shape": [1], "data": [1]} for name in "ab"]
    line.call("/v2/models/add/infer", {"inputs": tensors})
    element = struct.pack("<I", len(TRAY)) + TRAY
    head = b'{"parameters": {"lineside_part": 17}, "inputs": [{"name": "image", "datatype": "BYTES", "shape": [1], '
    head += b'"parameters": {"binary_data_size": %d}}]}' % len(element)
    line.post("/v2/models/tray-inspection/infer", head + element, {"Inference-Header-Content-Length": str(len(head))})
    message = field(1, b"tray-inspection") + field(5, field(1, b"image") + field(2, b"BYTES") + field(3, b"\1"))
    message += field(7, element)
    grpc = ["curl", "-sf", "--http2-prior-knowledge", "-H", "content-type: application/grpc", "-H", "x-lineside-part: grpc"]
    grpc += ["--data-binary", "@-", f"http://{line.http}/inference.GRPCInferenceService/ModelInfer"]
    subprocess.run(grpc, input=struct.pack(">BI", 0, len(message)) + message, check=True, capture_output=True)

    found = records.wait_for(2, model="tray-inspection")
    assert [(record["part"], record["verdict"], records.image(record)) for record in found] == [
        ("grpc", "nok", TRAY),
        ("17", "nok", TRAY),
    ]
    assert not records.all(model="add") and not records.all(model="part-finder")


def test_an_error_is_recorded_and_served_as_no_page(line, records):
    broken = photo(1)[:8] + b"<script>alert(1)</script>"
    assert line.post(f"{PREDICT}?part=broken", broken).status == 400
    assert line.post("/v2/models/absent/predict", photo(1)).status == 404
    assert line.post(f"{PREDICT}?part=a%0Ab", photo(1)).status == 400
    predict(line, "good", is_bad=False)
    [good] = records.wait_for(1, part="good")
    assert (good["verdict"], good["image"], records.get(f"/{good['id']}/image").status) == ("ok", None, 404)
    [record] = records.all(verdict="error")
    assert (record["part"], record["error"]["code"]) == ("broken", "INVALID_PARAMS")
    image = records.get(f"/{record['id']}/image")
    assert (image.headers["content-type"], image.headers["x-content-type-options"]) == ("image/png", "nosniff")


def test_records_need_their_own_right_within_the_scope(line, records):
    predict(line, "rights")
    [record] = records.wait_for(1, part="rights")
    paths = ["", "/series", "/csv", f"/{record['id']}", f"/{record['id']}/image"]
    for key in [{}, Records.with_new_key(line, ["*"]).headers]:
        assert {request(line.http, "GET", f"/v1/records{path}", headers=key).status for path in paths} == {403}
        assert line.post(f"/v1/records/{record['id']}/correction", {"verdict": "ok"}, key).status == 403
        assert "error" in line.post("/rpc", {"jsonrpc": "2.0", "id": 1, "method": "records.search"}, key).json()

    other = Records.with_new_key(line, models=["weld-*"])
    assert [other.get(path).status for path in paths] == [200, 200, 200, 404, 404]
    assert (other.all(), other.get(model="reader").status, other.correct(record, verdict="ok").status) == ([], 403, 404)
    assert other.get(paths[-1]).json()["code"] == "RECORD_NOT_FOUND"
    assert b"rights" not in other.get("/csv").body
    assert not any(bucket["nok"] for bucket in other.get("/series").json()["buckets"])

    reader = Records.with_new_key(line, ["records"], ["read*"])
    call = {"jsonrpc": "2.0", "id": 1, "method": "records.search", "params": {"part": "rights", "verdict": ["nok"]}}
    assert line.post("/rpc", call, reader.headers).json()["result"]["records"] == [record]
    assert reader.correct(record, verdict="ok").status == 403


def test_any_gateway_searches_the_cluster_and_names_who_is_missing(models, tmp_path):
    def member(name):
        settings = {"LINESIDE__RECORDS__MODELS": "reader"}
        return Member(tmp_path, name, models=models, binary=PROGRAM, settings=settings, detecting=True)

    with contextlib.ExitStack() as stack:
        press, weld, paint = members = [stack.enter_context(member("press")), member("weld"), member("paint")]
        for other in [weld, paint]:
            other.join_token = press.command("token", "create")["token"]
            stack.enter_context(other)
        for one in members:
            one.wait_for_models(["reader"])
        for number in range(9):
            predict(members[number % 3], number)
        records = Records.with_new_key(press).at(weld)
        found = records.wait_for(9, limit=2)
        assert [(record["part"], record["member"]) for record in reversed(found)] == [
            (str(number), members[number % 3].name) for number in range(9)
        ]
        assert sum(bucket["nok"] for bucket in records.get("/series").json()["buckets"]) == 9
        rows = list(csv.DictReader(io.StringIO(records.get("/csv").body.decode("utf-8-sig"))))
        assert [row["id"] for row in rows] == [record["id"] for record in found]
        assert records.image(found[0]) == photo(1)
        assert records.correct(found[0], verdict="ok", label="dust").json()["correction"]["by"].startswith("reader-")

        paint.kill()
        page = records.page()
        assert (page["unreachable"], len(page["records"])) == (["paint"], 6)
        # Also once the cluster knows that it is down.
        weld.wait_until(lambda: weld.rpc("cluster.status").get("alive") == 2)
        assert records.get("/series").json()["unreachable"] == ["paint"]
        assert [records.get(path).status for path in ["/csv", f"/{found[0]['id']}"]] == [503, 503]
        assert records.get("/csv", partial="true").headers["x-lineside-unreachable"] == "paint"

        paint.start()
        [corrected] = records.wait_for(1, corrected="true")
        assert (corrected["id"], corrected["correction"]["label"], corrected["verdict"]) == (found[0]["id"], "dust", "nok")
        assert records.correct(corrected, verdict=None).json() == found[0]


def test_a_gateway_that_left_is_named_after_a_restart_until_its_loss_is_accepted(models, tmp_path):
    with Line(tmp_path, [EVERY_MODEL], models=models) as line:
        records = Records.with_new_key(line)
        paint = Member(tmp_path, "paint", models=models, binary=PROGRAM, settings={"LINESIDE__RECORDS__MODELS": "reader"})
        paint.join_token = line.command("token", "create")["token"]
        known = line.data_dir / "state/record-gateways.json"
        with paint:
            line.wait_until(lambda: known.exists() and "paint" in known.read_text())
            paint.stop()
        line.stop()
        line.start()
        records = records.at(line)
        line.wait_until(lambda: records.get("").status == 200)
        assert (records.page()["unreachable"], records.get("/csv").status) == (["paint"], 503)
        line.command("records", "accept-loss", "paint")
        assert (records.page()["unreachable"], records.get("/csv").status) == ([], 200)


def test_a_push_switches_records_on_and_a_restart_loses_none(models, tmp_path):
    file = tmp_path / "pushed.toml"
    with Line(tmp_path, [], models=models) as line:
        line.wait_for_models(["reader"])
        records = Records.with_new_key(line)
        predict(line, "before")
        assert not records.page()["recording"] and not (line.data_dir / "records").exists()
        file.write_text(EVERY_MODEL + station("eye", f"http://127.0.0.1:{free_port()}/"))
        line.command("config", "push", file)
        line.wait_until(lambda: records.page()["recording"] and line.station("eye").get("running"))
        line.trigger("eye", "unseen")
        predict(line, "last")
        line.stop()
        line.start()
        found = records.at(line).all()
        assert [(record["part"], record["station"], record["verdict"]) for record in found] == [
            ("last", None, "nok"),
            ("unseen", "eye", "error"),
        ]


def test_a_response_of_an_upstream_is_recorded_where_it_was_asked_for(line, tmp_path):
    route = f'[[upstreams]]\nname = "hq"\nurls = "http://{line.http}"\nprotocol = "lineside"\n'
    route += '[[routes]]\nmodel = "remote"\n[[routes.targets]]\nupstream = "hq"\nmodel = "reader"\nwhen = ["missing"]\n'
    with Line(tmp_path, [EVERY_MODEL, route], role="gateway") as edge:
        edge.wait_for_models(["remote"])
        edge.call("/v2/models/remote/predict?part=routed", photo(3))
        records = Records.with_new_key(edge)
        # The command reaches a route's gateway by QUIC.
        (tmp_path / "part.png").write_bytes(photo(4))
        edge.command("infer", "remote", tmp_path / "part.png")
        found = records.wait_for(2, model="remote", verdict="nok")
        assert [(record["part"], records.image(record)) for record in found] == [(None, photo(4)), ("routed", photo(3))]


def test_a_store_that_does_not_open_is_a_problem_and_stops_no_verdict(models, tmp_path):
    line = Line(tmp_path, [EVERY_MODEL], models=models)
    line.data_dir.mkdir(mode=0o700)
    (line.data_dir / "records").write_text("in the way")
    with line:
        line.wait_for_models(["reader"])
        records = Records.with_new_key(line)
        assert predict(line, "lost")["verdict"] == "NOK"
        line.wait_until(lambda: "nothing is recorded" in line.run("status").stdout)
        assert (metric(line, "store_up"), metric(line, "dropped_total"), records.page()["unreachable"]) == (0, 1, ["line"])
        (line.data_dir / "records").unlink()
        line.wait_until(lambda: "nothing is recorded" not in line.run("status").stdout)
        predict(line, "kept")
        assert records.wait_for(1)[0]["part"] == "kept"
