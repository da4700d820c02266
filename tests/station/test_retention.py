"""A station whose images exceed the limit for records many times."""

import functools
import threading
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer

import pytest
from harness import ROOT, Member, copy_models
from line import Line, station
from PIL import Image

BYTES_MAX = 16 << 20


@pytest.mark.full
def test_every_row_and_correction_outlasts_ten_times_the_limit_in_images_and_a_restore(tmp_path):
    image = tmp_path / "part.bmp"
    Image.open(ROOT / "models/samples/surface-defects/crack-00.png").resize((800, 800)).convert("RGB").save(image)
    count = 10 * BYTES_MAX // image.stat().st_size + 1
    (passphrase := tmp_path / "passphrase").write_text("five plain words as a passphrase\n")
    passphrase.chmod(0o600)
    nas = [tmp_path / "nas", "--passphrase-file", passphrase]
    listed = lambda member: member.command("records", "--limit", "1000")["records"]
    # An id ends with that of the member, and the spare is a new one.
    records = lambda member: [record | {"id": record["id"].split("-")[0], "image_buffered": None} for record in listed(member)]

    with ThreadingHTTPServer(("127.0.0.1", 0), functools.partial(SimpleHTTPRequestHandler, directory=tmp_path)) as camera:
        threading.Thread(target=camera.serve_forever, daemon=True).start()
        url = f"http://127.0.0.1:{camera.server_port}/part.bmp"
        cell = station("cell", {"url": url, "allow_frozen": True}, model="surface-defects", record=True)
        settings = [f'[records]\nbytes_max = "{BYTES_MAX >> 20}MiB"', cell]
        with Line(tmp_path, settings, models=copy_models(tmp_path / "models", ["surface-defects"])) as line:
            line.wait_for_models(["surface-defects"])
            line.wait_for_camera("cell")
            for number in range(count):
                assert line.trigger("cell", str(number))["result"] == "NOK"
                # The limit holds three images, so each is stored before the next comes.
                [record] = line.wait_until(lambda: line.command("records", "--part", str(number))["records"])  # noqa: B023
                if number % 50 == 0:
                    line.command("records", "correct", record["id"], "ok")
            before = records(line)
            assert len(before) == count
            line.wait_until(lambda: "new images replace NOK images" in line.run("status").stdout)
            line.command("backup", *nas)
        camera.shutdown()
    corrected = [record for record in before if record["correction"]]
    assert [record["part"] for record in corrected] == ["50", "0"] and all(record["image"] for record in corrected)
    assert before[0]["image"] and before[-2]["no_image"] == "disk_full"

    (tmp_path / "spare").mkdir()
    spare = Member(tmp_path / "spare", "line")
    spare.command("restore", *nas)
    with spare:
        assert spare.wait_until(lambda: records(spare)) == before
