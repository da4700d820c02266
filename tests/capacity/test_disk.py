"""A station on a small disk, which its own records or another program fill."""

import itertools
import json
import os
import shutil
import subprocess
import threading
import zlib
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from harness import ROOT, Member, copy_models, run
from monitoring import diagnostics, metric, wait_for

MIB = 1 << 20
MODEL = "surface-defects"
IMAGE_BYTES = 2 * MIB


def large_image(name):
    """A sample, padded by a private chunk before its last one."""
    png = (ROOT / f"models/samples/{MODEL}/{name}.png").read_bytes()
    chunk = b"paDd" + bytes(IMAGE_BYTES - len(png) - 12)
    return png[:-12] + (len(chunk) - 4).to_bytes(4) + chunk + zlib.crc32(chunk).to_bytes(4) + png[-12:]


IMAGES = [large_image(name) for name in ["scratch-00", "dent-00", "ok-00"]]


@pytest.fixture
def camera():
    images = itertools.cycle(IMAGES)

    class Camera(BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(200)
            self.send_header("Content-Type", "image/png")
            self.send_header("Content-Length", str(IMAGE_BYTES))
            self.end_headers()
            self.wfile.write(next(images))

        def log_message(self, *_):
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Camera) as server:
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}/snapshot"
        server.shutdown()


class Station(Member):
    """A member with default limits, whose data directory is a file system of its own."""

    def __init__(self, home, camera, disk_mib, settings=""):
        station = {"name": "eye", "member": "press", "model": MODEL, "deadline": "20s", "camera": camera, "record": True}
        station["camera_delay"] = "0s"
        (file := home / "own.toml").write_text(
            f"{settings}\n[[stations]]\n" + "".join(f"{key} = {json.dumps(value)}\n" for key, value in station.items())
        )
        super().__init__(home, models=copy_models(home / "models", ["add", MODEL]), settings={"LINESIDE_CONFIG": str(file)})
        del self.settings["LINESIDE__JOBS__DISK_FREE_PERCENT"]
        self.data_dir.mkdir()
        subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={disk_mib}m,mode=700", "none", self.data_dir], check=True)
        self.parts = 0

    def __exit__(self, *_):
        self.close()
        subprocess.run(["umount", "--lazy", self.data_dir], check=True)

    def inspect(self, count):
        self.wait_for_models(["add", MODEL])
        self.wait_until(lambda: metric(self, 'lineside_station_camera_up{station="eye"}'))
        for _ in range(count):
            assert self.call("/v1/stations/eye/trigger", {})["result"] in ("OK", "NOK")
        self.parts += count
        self.wait_until(lambda: metric(self, "lineside_records_stored") == self.parts)

    def submit_job(self):
        body = b'{"a": [1], "b": [2]}' + b" " * 100_000
        return self.post("/v2/models/add/generate", body, {"Prefer": "respond-async", "Content-Type": "application/json"})

    def images(self):
        return {file.name for file in (self.data_dir / "records/images").glob("*/*")}

    def leave_free(self, mib):
        """Another program takes all but so much of the disk."""
        (filler := self.data_dir / "filler").unlink(missing_ok=True)
        with filler.open("wb") as file:
            os.posix_fallocate(file.fileno(), 0, shutil.disk_usage(self.data_dir).free - mib * MIB)


def all_records(member):
    return member.command("records", "--limit", "5000")["records"]


@pytest.mark.parametrize("disk_mib", [80, pytest.param(800, marks=pytest.mark.full)])
def test_a_station_records_three_times_its_disk_beside_jobs_pushes_and_backups(tmp_path, camera, disk_mib):
    (passphrase := tmp_path / "passphrase").touch(0o600)
    passphrase.write_text("four plain short words\n")
    nas = [tmp_path / "nas", "--passphrase-file", passphrase]

    def back_up():
        done = press.run("backup", *nas, "--keep", "1", timeout=300)
        assert (done.returncode, "lacks" in done.stdout + done.stderr) == (0, False), done.stderr

    with Station(tmp_path, camera, disk_mib) as press, ThreadPoolExecutor() as line:
        press.inspect(1)
        for round_number in itertools.count():
            parts = line.submit(press.inspect, disk_mib // 2)
            back_up()
            assert press.submit_job().status == 202
            press.command("models", "push", ROOT / f"models/repository/{MODEL}", "--name", f"copy-{round_number}")
            (pushed := tmp_path / "pushed.toml").write_text(f"gateway.burst = {100 + round_number}\n")
            press.command("config", "push", pushed)
            parts.result()
            stored = len(press.images()) + metric(press, "lineside_records_images_replaced_total")
            if stored * IMAGE_BYTES >= 3 * disk_mib * MIB:
                break
        back_up()
        wait_for(press, "retention", "warning", "new images replace NOK images after")
        assert press.run("status").returncode == 0
        assert (metric(press, "lineside_records_images_dropped_total"), diagnostics(press, "disk")) == (0, [])
        records = all_records(press)
        bad = [bool(record["image"]) for record in records if record["verdict"] == "nok"]
        assert len(records) == press.parts
        assert bad == sorted(bad, reverse=True), "the newest NOK parts have the images"
        assert sum(bad) * IMAGE_BYTES > 0.6 * disk_mib * MIB

        assert press.stop() == 0
        restored = Member(tmp_path, "restored", models=tmp_path / "models")
        done = run("restore", *nas, "--no-survivors", "--data-dir", restored.data_dir, timeout=300)
        assert done.returncode == 0, done.stderr
        with restored:
            found = all_records(restored)
        assert [(one["time_ms"], one["image"]) for one in found] == [(one["time_ms"], one["image"]) for one in records]
        files = {file.name: file.read_bytes() in IMAGES for file in (restored.data_dir / "records/images").glob("*/*")}
        assert files == dict.fromkeys(press.images(), True)


def test_another_program_fills_the_disk_and_costs_no_image(tmp_path, camera):
    with Station(tmp_path, camera, 200) as press:
        press.inspect(9)
        images = press.images()
        press.leave_free(18)
        wait_for(press, "disk", "warning", "is nearly full")
        assert press.submit_job().status == 202, "9 % of the disk is more than the reserve"

        press.leave_free(8)
        wait_for(press, "disk", "problem", "less than its reserve of 10 MiB is free")
        assert 7 * MIB < metric(press, 'lineside_disk_free_bytes{directory="data"}') <= 8 * MIB
        assert press.submit_job().status == 503
        press.stop()
        press.start().inspect(0)
        assert press.images() == images

        press.inspect(6)
        assert len(press.images()) == len(images) > len(press.images() & images)
        (press.data_dir / "filler").unlink()
        press.wait_until(lambda: press.run("status").returncode == 0 and not diagnostics(press, "retention"))


def test_an_explicit_share_holds_for_jobs_and_images(tmp_path, camera):
    with Station(tmp_path, camera, 80, "jobs.disk_free_percent = 50") as press:
        press.inspect(45)
        assert press.submit_job().status == 202
        press.leave_free(39)
        wait_for(press, "disk", "problem", "reserve of 40 MiB")
        assert b"less than 50 % of its disk is free" in press.submit_job().body
