"""The member `press` on a LAN, and clients on its machine, on `weld` and on `laptop`."""

import contextlib
import threading
from dataclasses import dataclass, field, replace
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from harness import ROOT, Member, copy_models, request
from harness.lan import ADDRESSES, SWITCH, Lan

PORT = 8080
MODELS = ["accumulate", "add", "embed", "reranker", "surface-defects", "talk"]
IMAGE = (ROOT / "models/samples/surface-defects/ok-05.png").read_bytes()
# The camera and the webhook receiver.
DEVICE = f"http://{SWITCH}:8000"
# Nothing here changes who is admitted.
SETTINGS = f"""
[jobs]
disk_free_percent = 0
webhook_hosts = ["{SWITCH}"]

[records]
models = ["surface-defects"]
ok_image_share = 1.0

[[stations]]
name = "belt"
member = "press"
model = "surface-defects"
camera = "{DEVICE}/"
camera_allow_frozen = true
deadline = "30s"
"""


class Device(BaseHTTPRequestHandler):
    def do_GET(self):
        self.respond(200, IMAGE)

    def do_POST(self):
        """A webhook is abandoned at once."""
        self.rfile.read(int(self.headers["Content-Length"]))
        self.respond(410, b"")

    def respond(self, status, body):
        self.send_response_only(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        with contextlib.suppress(OSError):
            self.wfile.write(body)


@dataclass(frozen=True)
class Client:
    lan: Lan
    machine: str
    headers: dict = field(default_factory=dict)

    @property
    def host(self):
        return "127.0.0.1" if self.machine == "press" else ADDRESSES["press"]

    def with_headers(self, headers):
        return replace(self, headers=self.headers | headers)

    def send(self, method, path, body=None, headers=None, tls=None):
        with self.lan.inside(self.machine):
            return request(f"{self.host}:{PORT}", method, path, body, self.headers | (headers or {}), tls)

    def call(self, path, body=None, headers=None):
        """GET, or POST with a body. It must succeed."""
        response = self.send("GET" if body is None else "POST", path, body, headers)
        assert response.status < 300, response
        return response.json()

    def rpc(self, method, **params):
        return self.call("/rpc", {"jsonrpc": "2.0", "id": 1, "method": method, "params": params})["result"]


@dataclass(frozen=True)
class Site:
    lan: Lan
    press: Member

    def client(self, machine, headers=None):
        return Client(self.lan, machine, headers or {})

    def key(self, name, *flags):
        """Creates a key, and returns its header once the gateway accepts it."""
        headers = {"X-Api-Key": self.press.command("keys", "create", "--name", name, *flags)["key"]}
        self.press.wait_until(lambda: self.press.fetch("/v2", headers=headers))
        return headers


@contextlib.contextmanager
def running_site(home, settings=None):
    """This thread, and the commands that it runs, are on `press`."""
    with contextlib.ExitStack() as cleanup:
        lan = Lan(home, cleanup)
        for machine in ["press", "weld", "laptop"]:
            lan.add(machine)
        with lan.switch.network():
            device = cleanup.enter_context(ThreadingHTTPServer((SWITCH, 8000), Device))
        threading.Thread(target=device.serve_forever).start()
        cleanup.callback(device.shutdown)
        cleanup.enter_context(lan.inside("press"))
        (file := home / "lineside.toml").write_text(SETTINGS)
        flags = ["--name", "press", "--no-mdns", "--config", file, "--models", copy_models(home / "models", MODELS)]
        press = Member(home, flags=flags, settings=settings).start()
        cleanup.callback(press.kill)
        press.http = f"127.0.0.1:{PORT}"
        press.wait_for_models(MODELS)
        yield Site(lan, press)
