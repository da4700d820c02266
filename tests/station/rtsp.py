"""An RTSP camera whose frames, losses and speed a test decides. Real encoders make its clips."""

import base64
import collections
import contextlib
import re
import socketserver
import struct
import subprocess
import threading
import time
from dataclasses import dataclass

from parts import SIZE, Scene

RATE = 25
CLOCK = 90_000

ENCODERS = {
    "h264": "-c:v libx264 -x264-params keyint=infinite:scenecut=0:aud=1 -f h264",
    "h265": "-c:v libx265 -x265-params keyint=-1:scenecut=0:aud=1:pools=none:log-level=none -f hevc",
}
DELIMITERS = {"h264": 9, "h265": 35}
PARAMETER_SETS = {"h264": {7: "sps", 8: "pps"}, "h265": {32: "vps", 33: "sps", 34: "pps"}}


def kind(codec, unit):
    return unit[0] & 0x1F if codec == "h264" else unit[0] >> 1


def clip(codec, parts, size=SIZE):
    """A frame for each part, as a list of NAL units. Only the first is a key frame."""
    scene, pixels = Scene(), []
    for scene.part in parts:
        pixels.append(scene.image().tobytes())
    source = f"-f rawvideo -pix_fmt gray -s {SIZE}x{SIZE} -r {RATE} -i - -s {size}x{size} -pix_fmt yuv420p"
    command = f"ffmpeg -loglevel error {source} -threads 1 -preset ultrafast -tune zerolatency {ENCODERS[codec]} -"
    stream = subprocess.run(command.split(), input=b"".join(pixels), stdout=subprocess.PIPE, check=True).stdout
    frames = []
    for unit in re.split(b"\0{2,3}\1", stream)[1:]:
        if kind(codec, unit) == DELIMITERS[codec]:
            frames.append([])
        else:
            frames[-1].append(unit)
    return frames


@dataclass
class Lost:
    """A frame that takes its time, and is not sent. In the network it uses up packet numbers, in the camera it does not."""

    packets: int


class RtspCamera(socketserver.ThreadingTCPServer):
    """Sends the frames of its script, and then repeats its loop. With `digest`, it rejects every login."""

    daemon_threads = True

    def __init__(self, codec, loop, digest=None):
        super().__init__(("127.0.0.1", 0), Session)
        self.codec, self.loop, self.script, self.digest = codec, loop, collections.deque(), digest
        self.speed, self.viewers, self.logins, self.is_open = 1, [], 0, True
        self.url = f"rtsp://127.0.0.1:{self.server_address[1]}/"
        for work in [lambda: self.serve_forever(0.05), self.broadcast]:
            threading.Thread(target=work, daemon=True).start()

    def play(self, script=(), loop=None):
        self.loop, self.script = loop or self.loop, collections.deque(script)

    def broadcast(self):
        due, sequence, timestamp = time.monotonic(), 0, 0
        while self.is_open:
            script = self.script
            if not script:
                script.extend(self.loop)
            frame, packets = script.popleft(), b""
            sequence += frame.packets if isinstance(frame, Lost) else 0
            for unit in [] if isinstance(frame, Lost) else frame:
                # Over TCP, a NAL unit of this size needs no fragments.
                marker, sequence = 0x80 if unit is frame[-1] else 0, sequence + 1
                packets += (
                    struct.pack(">cxHBBHII", b"$", len(unit) + 12, 0x80, marker | 96, sequence & 0xFFFF, timestamp, 7) + unit
                )
            for viewer in self.viewers[:]:
                with contextlib.suppress(OSError):
                    viewer.sendall(packets)
            due, timestamp = due + 1 / (RATE * self.speed), timestamp + CLOCK // RATE
            time.sleep(max(0, due - time.monotonic()))

    def description(self):
        units = {PARAMETER_SETS[self.codec].get(kind(self.codec, unit)): unit for unit in self.loop[0]}
        sets = {name: base64.b64encode(unit).decode() for name, unit in units.items() if name}
        h264 = f"sprop-parameter-sets={sets['sps']},{sets['pps']}"
        parameters = h264 if self.codec == "h264" else ";".join(f"sprop-{name}={text}" for name, text in sets.items())
        lines = ["v=0", "s=line", "m=video 0 RTP/AVP 96", f"a=rtpmap:96 {self.codec}/{CLOCK}", f"a=fmtp:96 {parameters}"]
        return "".join(f"{line}\r\n" for line in lines)

    def __exit__(self, *_):
        self.is_open = False
        self.shutdown()
        self.server_close()


class Session(socketserver.StreamRequestHandler):
    disable_nagle_algorithm = True
    server: RtspCamera

    def handle(self):
        with contextlib.suppress(OSError):
            while request := self.read_request():
                self.respond(request)
        with contextlib.suppress(ValueError):
            self.server.viewers.remove(self.connection)

    def read_request(self):
        # ffmpeg's receiver reports come between its requests.
        while (first := self.rfile.read(1)) == b"$":
            self.rfile.read(int.from_bytes(self.rfile.read(3)[1:]))
        return first.decode() + "".join(iter(lambda: self.rfile.readline().decode().lstrip(), ""))

    def respond(self, request):
        camera, method = self.server, request.split()[0]
        status, headers, body = "200 OK", {"CSeq": re.findall(r"CSeq: (\d+)", request)[0]}, ""
        if camera.digest and method != "OPTIONS":
            camera.logins += "Authorization" in request
            status, headers["WWW-Authenticate"] = "401 Unauthorized", f'Digest realm="a", nonce="b", algorithm={camera.digest}'
        elif method == "DESCRIBE":
            body = camera.description()
        elif method == "SETUP":
            headers |= {"Session": "1", "Transport": "RTP/AVP/TCP;interleaved=0-1"}
        head = "".join(f"{name}: {value}\r\n" for name, value in {**headers, "Content-Length": len(body)}.items())
        self.wfile.write(f"RTSP/1.0 {status}\r\n{head}\r\n{body}".encode())
        if method == "PLAY":
            camera.viewers.append(self.connection)
