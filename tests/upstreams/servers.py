"""The upstreams that are no Lineside: tritonserver, MLServer, llama.cpp's server, and a mock for errors."""

import contextlib
import json
import os
import shutil
import ssl
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from harness import ROOT, Process, fetch, free_port, request
from sites import CHAT_TEMPLATE

VERSION = f"{sys.version_info.major}.{sys.version_info.minor}"
# Returns its inputs, and fails on a negative INT32.
TRITON_ECHO = """
import triton_python_backend_utils as backend

class TritonPythonModel:
    def execute(self, requests):
        return [self.respond({tensor.name(): tensor.as_numpy() for tensor in request.inputs()}) for request in requests]

    def respond(self, inputs):
        if inputs["in_int32"][0] == -1:
            return backend.InferenceResponse([], backend.TritonError("the spindle is stuck"))
        return backend.InferenceResponse([backend.Tensor("out" + name[2:], array) for name, array in inputs.items()])
"""
# Returns its inputs.
MLSERVER_ECHO = """
from mlserver import MLModel
from mlserver.types import InferenceResponse, ResponseOutput

class Echo(MLModel):
    async def predict(self, request):
        outputs = [ResponseOutput(name=one.name, shape=one.shape, datatype=one.datatype, data=one.data) for one in request.inputs]
        return InferenceResponse(model_name=self.name, outputs=outputs)
"""


def require(path):
    assert path.exists(), f"{path} is missing: run `just upstreams --all`"
    return path


class Triton(Process):
    """tritonserver with the model `echo`, which has an input and an output of each of `datatypes`."""

    def __init__(self, home, datatypes):
        super().__init__(home / "triton.log")
        self.venv, self.models, self.port = ROOT / "target/peers-venv", home / "models", free_port()
        self.packages = self.venv / f"lib/python{VERSION}/site-packages"
        self.root, self.http = require(self.packages / "pytriton/tritonserver"), f"127.0.0.1:{self.port}"
        # The backend looks for the program of its Python processes beside itself.
        stub = "triton_python_backend_stub"
        if not (self.root / "backends/python" / stub).exists():
            shutil.copy(self.root / "python_backend_stubs" / VERSION / stub, self.root / "backends/python")
        (self.models / "echo/1").mkdir(parents=True)
        (self.models / "echo/1/model.py").write_text(TRITON_ECHO)
        tensors = [
            f'{side}put {{ name: "{side}_{name.lower()}" data_type: TYPE_{name.replace("BYTES", "STRING")} dims: [-1] }}\n'
            for side in ("in", "out")
            for name in datatypes
        ]
        (self.models / "echo/config.pbtxt").write_text('backend: "python"\n' + "".join(tensors))

    def command_line(self):
        return [
            self.root / "bin/tritonserver", "--model-repository", self.models, "--backend-directory", self.root / "backends",
            "--http-address", "127.0.0.1", "--http-port", str(self.port), "--allow-grpc", "false", "--allow-metrics", "false",
        ]  # fmt: skip

    def environment(self):
        return {**os.environ, "PATH": f"{self.venv}/bin:{os.environ['PATH']}", "PYTHONPATH": str(self.packages)}

    def is_ready(self):
        return fetch(self.http, "/v2/models/echo/ready")


class MlServer(Process):
    """MLServer with the model `echo`, which has an input and an output of each of `datatypes`."""

    def __init__(self, home, datatypes):
        super().__init__(home / "mlserver.log")
        self.program, self.home = require(ROOT / "target/mlserver-venv/bin/mlserver"), home
        ports = {f"{name}_port": free_port() for name in ("http", "grpc", "metrics")}
        self.http = f"127.0.0.1:{ports['http_port']}"
        folders = {"metrics_dir": str(home / "metrics"), "environments_dir": str(home / "environments")}
        (home / "settings.json").write_text(json.dumps({"host": "127.0.0.1", "parallel_workers": 0, **ports, **folders}))
        tensors = [{"name": name, "datatype": name, "shape": [-1]} for name in datatypes]
        model = {"name": "echo", "implementation": "echo.Echo", "inputs": tensors, "outputs": tensors}
        (home / "model-settings.json").write_text(json.dumps(model))
        (home / "echo.py").write_text(MLSERVER_ECHO)

    def command_line(self):
        return [self.program, "start", self.home]

    def environment(self):
        return dict(os.environ)

    def is_ready(self):
        return fetch(self.http, "/v2/models/echo/ready")


class Llama(Process):
    """llama.cpp's server with SmolLM2, under a name such as model hubs have."""

    MODEL, KEY, CONTEXT = "HuggingFaceTB/SmolLM2:135m", "sk-llama-3f9a1c", 512

    def __init__(self, home):
        super().__init__(home / "llama.log")
        self.program = require(ROOT / "target/upstreams-programs/bin/llama-server")
        self.weights = require(ROOT / "models/real/smollm2-gguf/SmolLM2-135M-Instruct.Q4_1.gguf")
        self.port = free_port()
        self.http = f"127.0.0.1:{self.port}"

    def command_line(self):
        # Without the prompt cache, the same request gives the same tokens.
        return [
            self.program, "--model", self.weights, "--alias", self.MODEL, "--api-key", self.KEY, "--offline", "--no-webui",
            "--host", "127.0.0.1", "--port", str(self.port), "--threads", "1", "--parallel", "1", "--no-cache-prompt",
            "--ctx-size", str(self.CONTEXT), "--embeddings", "--pooling", "mean", "--jinja", "--chat-template", CHAT_TEMPLATE,
        ]  # fmt: skip

    def is_ready(self):
        return fetch(self.http, "/health")


class Mock(ThreadingHTTPServer):
    """Records requests and relays them to a real server, except that `misbehave` responds to those that run a model."""

    def __init__(self, real, misbehave=None, certificate=None):
        super().__init__(("127.0.0.1", 0), Exchange)
        self.real, self.misbehave, self.http = real, misbehave, f"127.0.0.1:{self.server_port}"
        # Headers and body of every request, and how many of them were to run a model.
        self.requests, self.inferences = [], 0
        self.closing = threading.Event()
        if certificate:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(*certificate)
            self.socket = context.wrap_socket(self.socket, server_side=True, do_handshake_on_connect=False)

    def __enter__(self):
        threading.Thread(target=self.serve_forever, args=(0.02,), daemon=True).start()
        return self

    def __exit__(self, *_):
        self.closing.set()
        self.shutdown()
        self.server_close()


class Exchange(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: Mock

    def handle(self):
        # The gateway hangs up on most misbehaviour.
        with contextlib.suppress(OSError):
            super().handle()

    def do_POST(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.requests.append((self.headers, body))
        runs_model = self.path.partition("?")[0].endswith(("/infer", "/predict", "/completions", "/embeddings"))
        self.server.inferences += runs_model
        if runs_model and self.server.misbehave:
            self.close_connection = True
            return self.server.misbehave(self)
        response = request(self.server.real, self.command, self.path, body, dict(self.headers))
        framing = ("content-length", "transfer-encoding")
        self.respond(response.status, response.body, {key: text for key, text in response.headers.items() if key not in framing})

    do_GET = do_POST

    def begin(self, status, headers):
        """Without a Content-Length, the body lasts until the connection closes."""
        self.send_response_only(status)
        for name, value in {**headers, **({"Connection": "close"} if self.close_connection else {})}.items():
            self.send_header(name, str(value))
        self.end_headers()

    def respond(self, status, body, headers=None):
        body = body if isinstance(body, bytes) else json.dumps(body).encode()
        self.begin(status, {"content-type": "application/json", **(headers or {}), "content-length": len(body)})
        self.wfile.write(body)

    def repeat(self, piece, pause_s=0.0):
        """Sends a body without end."""
        while not self.server.closing.wait(pause_s):
            self.wfile.write(piece)

    def log_message(self, format, *args):
        pass
