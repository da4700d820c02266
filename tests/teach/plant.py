"""Parts, a camera that shows them, and a member with a station."""

import io
import json
import os
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import numpy as np
from harness import BINARY, Member, run
from PIL import Image, ImageDraw

PROGRAM = os.environ.get("BINARY") or BINARY
TIMEOUT_S = 300
# The smallest size, which takes a quarter of the default's time.
SMALL = ["--size", "112"]
WIDTH, HEIGHT = 320, 240


def part(number, mark=None, at=(200, 90)):
    """A grained plate. `mark` is "stain", a defect, or "stamp", which good parts of one supplier have."""
    random = np.random.default_rng(number)
    grain = np.asarray(Image.fromarray(random.integers(90, 170, (60, 20), np.uint8)).resize((WIDTH, HEIGHT), Image.BICUBIC))
    image = Image.fromarray((grain + random.normal(0, 3, grain.shape)).astype(np.uint8)).convert("RGB")
    x, y = at
    if mark == "stain":
        ImageDraw.Draw(image).ellipse((x - 25, y - 20, x + 25, y + 20), fill=(200, 40, 20))
    elif mark == "stamp":
        ImageDraw.Draw(image).rectangle((30, 150, 110, 210), fill=(20, 40, 200), outline="white", width=6)
    return image


def png(image):
    file = io.BytesIO()
    image.save(file, "PNG")
    return file.getvalue()


def folder(path, numbers, mark=None):
    path.mkdir(parents=True)
    for number in numbers:
        part(number, mark).save(path / f"{number}.png")
    return path


def teach(home, *arguments):
    """Without a cluster."""
    return run("models", "teach", *arguments, "--data-dir", home / "data", binary=PROGRAM, timeout=TIMEOUT_S)


class Camera(ThreadingHTTPServer):
    """Snapshots of `self.image`. One pixel changes, as a sensor's noise would."""

    def __init__(self):
        self.image, self.shots = part(0), 0
        camera = self

        class Snapshot(BaseHTTPRequestHandler):
            def do_GET(self):
                camera.shots += 1
                image = camera.image.copy()
                image.putpixel((0, 0), (128 + camera.shots % 2, 128, 128))
                body = png(image)
                self.send_response(200)
                self.send_header("Content-Type", "image/png")
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

            def log_message(self, *_):
                pass

        super().__init__(("127.0.0.1", 0), Snapshot)
        threading.Thread(target=self.serve_forever, daemon=True).start()


class Line(Member):
    """Its station `press` records the model `plates`, which does not exist yet."""

    def __init__(self, home, camera):
        station = {"name": "press", "member": "line", "model": "plates", "deadline": "30s", "record": True}
        station |= {"camera": f"http://127.0.0.1:{camera.server_port}/", "camera_delay": "0s"}
        keys = "".join(f"{key} = {json.dumps(value)}\n" for key, value in station.items())
        (home / "line.toml").write_text(f"[records]\nok_image_share = 1.0\n[[stations]]\n{keys}")
        super().__init__(home, "line", binary=PROGRAM, settings={"LINESIDE_CONFIG": str(home / "line.toml")})
        self.camera = camera

    def teach(self, *arguments, name="plates"):
        done = self.run("models", "teach", name, *arguments, "--json", timeout=TIMEOUT_S)
        assert done.stdout, done.stderr
        return done.returncode, json.loads(done.stdout)

    def inspect(self, name, image):
        """Triggers the station on a part, and returns its record."""
        self.camera.image = image
        self.wait_until(lambda: self.call("/v1/stations/press/trigger", {"part": name})["result"] != "error")
        found = lambda: self.command("records", "--part", name, "--verdict", "ok,nok")["records"]
        return self.wait_until(found)[0]

    def wait_for_version(self, version):
        versions = lambda: (response := self.fetch("/v2/models/plates")) and response.json()["versions"]
        self.wait_until(lambda: versions() == [str(version)], TIMEOUT_S)
