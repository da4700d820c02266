"""Cameras on loopback: one with a web server, and an H.264 stream from ffmpeg through mediamtx."""

import base64
import contextlib
import hashlib
import itertools
import json
import socket
import subprocess
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from socketserver import TCPServer
from urllib.parse import quote
from urllib.request import parse_http_list, parse_keqv_list

from harness import ROOT, Process, free_port
from parts import SIZE, Scene

MEDIAMTX = ROOT / "target/station-programs/bin/mediamtx"
FRAME_S = 0.02

# The password has characters that a URL must encode. Every spelling of it begins with `SECRET`.
USER, SECRET = "admin", "hunter2"
PASSWORD = f"{SECRET}@#!"
LOGIN = f"{USER}:{quote(PASSWORD)}@"


class WebCamera(ThreadingHTTPServer):
    """`/snapshot` asks for Digest, and `/stream` for Basic. Each value of the query has a scene of its own."""

    def __init__(self, qop="auth", algorithm="MD5", tls=None, host="127.0.0.1"):
        super().__init__((host, 0), Handler)
        self.scenes, self.nonce, self.qop, self.algorithm, self.rejected = {}, "first", qop, algorithm, 0
        self.scheme, self.host = "https" if tls else "http", host
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()

    def server_bind(self):
        # HTTPServer would ask the DNS for its own name.
        TCPServer.server_bind(self)
        self.server_port = self.server_address[1]

    def url(self, path, scene, login=""):
        self.scenes[scene] = Scene()
        return f"{self.scheme}://{login}{self.host}:{self.server_port}/{path}?{scene}"

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: WebCamera

    def handle(self):
        with contextlib.suppress(ConnectionError):
            super().handle()

    def log_message(self, *_):
        pass

    def do_GET(self):
        path, scene = self.path.split("?")
        if path == "/stream" and self.has_basic():
            self.stream(self.server.scenes[scene])
        elif path == "/stream":
            self.respond(401, {"WWW-Authenticate": 'Basic realm="camera"'})
        elif self.has_digest():
            self.respond(200, {"Content-Type": "image/jpeg"}, self.server.scenes[scene].file())
        else:
            camera = self.server
            camera.rejected += "Authorization" in self.headers
            challenge = f'Digest realm="camera", qop="{camera.qop}", algorithm={camera.algorithm}, nonce="{camera.nonce}"'
            self.respond(401, {"WWW-Authenticate": challenge})

    def has_basic(self):
        return self.headers["Authorization"] == "Basic " + base64.b64encode(f"{USER}:{PASSWORD}".encode()).decode()

    def has_digest(self):
        """RFC 7616, sections 3.4.1 to 3.4.3."""
        scheme, _, rest = self.headers.get("Authorization", "").partition(" ")
        if scheme != "Digest":
            return False
        fields = parse_keqv_list(parse_http_list(rest))
        digest = lambda *texts: hashlib.new(self.server.algorithm.replace("-", ""), ":".join(texts).encode()).hexdigest()
        body = [digest("")] if fields["qop"] == "auth-int" else []
        login, request = digest(USER, "camera", PASSWORD), digest("GET", self.path, *body)
        expected = digest(login, self.server.nonce, fields["nc"], fields["cnonce"], fields["qop"], request)
        return fields["response"] == expected and fields["qop"] in self.server.qop.split(",")

    def respond(self, status, headers, body=b""):
        self.send_response(status)
        for name, value in {**headers, "Content-Length": str(len(body))}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    def stream(self, scene):
        self.send_response(200)
        self.send_header("Content-Type", "multipart/x-mixed-replace; boundary=frame")
        self.end_headers()
        while True:
            self.wfile.write(b"--frame\r\nContent-Type: image/jpeg\r\n\r\n" + scene.file() + b"\r\n")
            time.sleep(2 * FRAME_S)


class Relay(Process):
    """mediamtx. Anybody may publish and read `open`; reading `locked` takes the password, by Digest."""

    def __init__(self, home):
        super().__init__(home / "mediamtx.log")
        self.port, self.file = free_port(), home / "mediamtx.yml"
        anybody = {"user": "any", "permissions": [{"action": "publish"}, {"action": "read", "path": "open"}]}
        settings = {
            "rtspAddress": f"127.0.0.1:{self.port}",
            "rtspTransports": ["tcp"],
            "rtspAuthMethods": ["digest"],
            **dict.fromkeys(["rtmp", "hls", "webrtc", "srt"], False),
            "authInternalUsers": [anybody, {"user": USER, "pass": PASSWORD, "permissions": [{"action": "read"}]}],
            "paths": {"all_others": {}},
        }
        self.file.write_text(json.dumps(settings))

    def command_line(self):
        return [MEDIAMTX, self.file]

    def is_ready(self):
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.port)) == 0

    def url(self, path, login=""):
        return f"rtsp://{login}127.0.0.1:{self.port}/{path}"


@contextlib.contextmanager
def ffmpeg(arguments, work, **pipes):
    """Runs ffmpeg, and beside it `work(process)`, which ends with its pipe."""

    def run():
        with contextlib.suppress(BrokenPipeError):
            work(process)

    with subprocess.Popen(["ffmpeg", "-loglevel", "error", *arguments.split()], bufsize=0, **pipes) as process:
        thread = threading.Thread(target=run)
        thread.start()
        try:
            yield
        finally:
            process.kill()
            thread.join()


class Stream(contextlib.ExitStack):
    """Publishes a scene as `open` and `locked`, and watches which part has come through the relay."""

    def __init__(self, relay):
        super().__init__()
        self.relay, self.scene, self.bits = relay, Scene(), -1
        self.changed = threading.Condition()

    def __enter__(self):
        source = f"-probesize 32 -f rawvideo -pix_fmt gray -s {SIZE}x{SIZE} -r {round(1 / FRAME_S)} -i -"
        codec = "-threads 1 -c:v libx264 -preset ultrafast -tune zerolatency -g 10 -pix_fmt yuv420p -f rtsp -rtsp_transport tcp"
        outputs = " ".join(f"{codec} {self.relay.url(path)}" for path in ["open", "locked"])
        reader = "-nostdin -flags low_delay -threads 1 -probesize 32 -analyzeduration 0 -rtsp_transport tcp"
        cells = "-fps_mode passthrough -s 4x4 -sws_flags area -pix_fmt gray -threads 1 -f rawvideo -"
        with contextlib.ExitStack() as stack:
            stack.enter_context(ffmpeg(f"{source} {outputs}", self.publish, stdin=subprocess.PIPE))
            self.relay.wait_until(lambda: "is publishing to path 'open'" in self.relay.log_file.read_text())
            stack.enter_context(ffmpeg(f"{reader} -i {self.relay.url('open')} {cells}", self.watch, stdout=subprocess.PIPE))
            self.push(stack.pop_all())
        return self

    def publish(self, process):
        # ffmpeg's timestamps count the frames, so these must keep to the clock.
        for due in itertools.count(time.monotonic(), FRAME_S):
            time.sleep(max(0, due - time.monotonic()))
            process.stdin.write(self.scene.image().tobytes())

    def watch(self, process):
        while cells := process.stdout.read(16):
            with self.changed:
                self.bits = sum((grey > 127) << cell for cell, grey in enumerate(cells[:10]))
                self.changed.notify_all()

    def show(self, part):
        """Returns when the part has left the relay. A busy machine's encoder has no delay that a setting could cover."""
        self.scene.part = part
        with self.changed:
            assert self.changed.wait_for(lambda: self.bits == part.bits, 40), self.relay.logs()
