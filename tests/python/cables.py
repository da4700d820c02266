"""Members behind cables with a speed, and large requests for them. Needs root, iproute2, onnx and pillow."""

import contextlib
import http.client
import io
import json
import random
import re
import shutil
import subprocess
import time
from collections.abc import Iterator, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, Self

import onnx
from harness import BINARY, ROOT, TIMEOUT_S, Member, Process, ProcessGroup, Response, copy_models, request
from harness.lan import ADDRESSES, SWITCH, Lan
from harness.patient import variables_of
from onnx import TensorProto, helper
from PIL import Image

TENSOR_BYTES, IMAGE_BYTES = 602_112, 5_000_000
# What headers leave of a cable's speed.
PAYLOAD_SHARE = 0.94
# More than the requests that are ever open.
THREADS_MAX = 2048
KEYS_VARIABLE = "LINESIDE__GATEWAY__KEYS"


def cable_seconds(size: int, mbit: int) -> float:
    return size * 8 / (mbit * 1e6 * PAYLOAD_SHARE)


@dataclass(frozen=True)
class Request:
    path: str
    body: bytes = field(repr=False)
    headers: Mapping[str, str] = field(default_factory=dict)

    def with_header(self, name: str, value: str) -> Self:
        return replace(self, headers={**self.headers, name: value})


@dataclass(frozen=True)
class Result:
    began: float
    ended: float
    # Its status is 0 if the connection broke.
    response: Response

    @property
    def status(self) -> int:
        return self.response.status

    @property
    def seconds(self) -> float:
        return self.ended - self.began

    @property
    def explained(self) -> dict[str, Any]:
        record = json.loads(self.response.headers["x-lineside-flight"])
        return {**record, **record.get("flight", {})}


def upload(size: int, model: str = "largest") -> Request:
    """A binary tensor of random bytes."""
    tensor = {"name": "x", "datatype": "UINT8", "shape": [1, size], "parameters": {"binary_data_size": size}}
    head = json.dumps({"inputs": [tensor], "parameters": {"binary_data_output": True}}).encode()
    body = head + random.Random(size).randbytes(size)
    return Request(f"/v2/models/{model}/infer?explain", body, {"Inference-Header-Content-Length": str(len(head))})


def download(size: int) -> Request:
    """A small request whose response has this many bytes."""
    tensor = {"name": "x", "datatype": "INT64", "shape": [1], "data": [size]}
    body = json.dumps({"inputs": [tensor], "parameters": {"binary_data_output": True}})
    return Request("/v2/models/zeros/infer?explain", body.encode())


def photograph(side: int) -> Request:
    """A good part as a gray BMP file."""
    file = io.BytesIO()
    part = Image.open(ROOT / "models/samples/surface-defects/ok-05.png").convert("L").resize((side, side))
    # Without a sensor's grain it fails the image check.
    grain = Image.frombytes("L", part.size, random.Random(side).randbytes(side * side))
    Image.blend(part, grain, 0.04).save(file, "BMP")
    return Request("/v2/models/surface-defects/predict?explain", file.getvalue())


def write_models(repository: Path) -> Path:
    """`surface-defects`, and three models that cost almost no CPU: `largest`, `same` and `zeros`."""
    value, byte = helper.make_tensor_value_info, TensorProto.UINT8
    row, zero = value("x", byte, [1, "n"]), helper.make_tensor("zero", byte, [1], [0])
    count = value("x", TensorProto.INT64, [1])
    for name, node, takes, gives in [
        ("largest", helper.make_node("ReduceMax", ["x"], ["y"], axes=[1]), row, value("y", byte, [1, 1])),
        ("same", helper.make_node("Identity", ["x"], ["y"]), row, value("y", byte, [1, "n"])),
        ("zeros", helper.make_node("ConstantOfShape", ["x"], ["y"], value=zero), count, value("y", byte, ["n"])),
    ]:
        graph = helper.make_graph([node], name, [takes], [gives])
        (repository / name / "1").mkdir(parents=True)
        model = helper.make_model(graph, ir_version=8, opset_imports=[helper.make_opsetid("", 13)])
        onnx.save(model, repository / name / "1/model.onnx")
    return copy_models(repository, ["surface-defects"])


class CabledMember(Member):
    """A member that runs on the machine of its name, as do its commands."""

    lan: Lan

    def spawn(self) -> Self:
        with self.lan.inside(self.name):
            return super().spawn()

    def run(self, *arguments: str | Path, timeout: float = TIMEOUT_S) -> subprocess.CompletedProcess[str]:
        with self.lan.inside(self.name):
            return super().run(*arguments, timeout=timeout)

    def metric(self, name: str) -> float:
        """The sum of the series that begin with `name`."""
        text = request(self.http, "GET", "/metrics").body.decode()
        values = re.findall(rf"^{re.escape(name)}\S* (\S+)$", text, re.MULTILINE)
        assert values, name
        return sum(map(float, values))


class CabledSite(ProcessGroup[Process]):
    """Machines on one switch. This thread is a client of theirs, behind a port without a limit."""

    def __init__(self, home: Path, cleanup: contextlib.ExitStack, binary: Path, *, detecting: bool) -> None:
        super().__init__({})
        self.home, self.cleanup, self.binary, self.detecting = home, cleanup, binary, detecting
        self.lan = Lan(home, cleanup)
        self.members: list[CabledMember] = []
        cleanup.enter_context(self.lan.switch.network())
        self.threads = cleanup.enter_context(ThreadPoolExecutor(THREADS_MAX))
        cleanup.callback(self.kill)

    def kill(self) -> None:
        for process in self.running():
            process.kill()

    def machine(self, name: str, mbit: int) -> None:
        self.lan.add(name)
        self.lan.limit(name, mbit)

    def add(self, name: str, role: str, mbit: int, settings: str = "") -> CabledMember:
        """Starts a member with a settings file, and waits until every gateway can call every node.

        Clients need no key, unless the file sets `gateway.keys`.
        """
        self.machine(name, mbit)
        (file := self.home / f"{name}.toml").write_text(settings)
        flags: list[str | Path] = ["--name", name, "--no-mdns", "--listen", f"{ADDRESSES[name]}:7443", "--config", file]
        flags += [] if role == "node" else ["--http", f"{ADDRESSES[name]}:8080"]
        flags += [] if role == "gateway" else ["--models", write_models(self.home / f"{name}-models")]
        member = CabledMember(self.home, name, role=role, flags=flags, binary=self.binary, detecting=self.detecting)
        member.lan = self.lan
        if KEYS_VARIABLE not in variables_of(settings):
            member.settings[KEYS_VARIABLE] = "optional"
        if self.members:
            joins_as = "gateway" if role == "gateway" else "node"
            member.join_token = self.members[0].command("token", "create", "--role", joins_as)["token"]
        self.members.append(member)
        self.processes[name] = member.start()
        self.wait_until(self.is_formed, 3 * TIMEOUT_S)
        return member

    def is_formed(self) -> bool:
        def ready(gateway: Member) -> int:
            rows = gateway.rpc("cluster.members").get("members", [])
            alive = [row.get("member") or {} for row in rows if row["state"] == "alive"]
            return sum(model["state"] == "READY" for member in alive for model in member.get("models", []))

        versions = len(list(self.home.glob("*-models/*/1")))
        return all(ready(member) >= versions for member in self.members if member.http)

    def station(self, member: str, deadline: str) -> tuple[str, Request]:
        """Starts a camera with images of 1 MB. Returns the settings of a station that uses it, and its trigger."""
        image = photograph(1000).body

        class Camera(BaseHTTPRequestHandler):
            disable_nagle_algorithm = True

            def do_GET(self) -> None:
                self.send_response_only(200)
                self.send_header("Content-Length", str(len(image)))
                self.end_headers()
                with contextlib.suppress(OSError):
                    self.wfile.write(image)

        camera = self.cleanup.enter_context(ThreadingHTTPServer((SWITCH, 0), Camera))
        self.threads.submit(camera.serve_forever)
        self.cleanup.callback(camera.shutdown)
        keys = {"name": "belt", "member": member, "model": "surface-defects", "deadline": deadline}
        keys["camera"] = f"http://{SWITCH}:{camera.server_port}/"
        settings = "[[stations]]\ncamera_allow_frozen = true\n" + "".join(f'{key} = "{text}"\n' for key, text in keys.items())
        return settings, Request("/v1/stations/belt/trigger", b"{}", {"Content-Type": "application/json"})

    def heavy_model(self, name: str, size: int) -> Path:
        """Writes a model's folder with this many further bytes."""
        folder = shutil.copytree(ROOT / "models/repository/add", self.home / name)
        model = onnx.load(folder / "1/model.onnx")
        ballast = random.Random(name).randbytes(size)
        model.graph.initializer.append(helper.make_tensor("unused", TensorProto.UINT8, [size], ballast, raw=True))
        onnx.save(model, folder / "1/model.onnx")
        return folder

    def send(self, address: str, what: Request, machine: str = "") -> Result:
        """Sends a request to HOST:PORT on a new connection, from a machine if one is named."""
        with self.lan.inside(machine) if machine else contextlib.nullcontext():
            began = time.monotonic()
            try:
                response = request(address, "POST", what.path, what.body, what.headers)
            except (OSError, http.client.HTTPException) as error:
                response = Response(0, {}, repr(error).encode())
            return Result(began, time.monotonic(), response)

    def start(self, gateway: Member, what: Request, count: int = 1) -> list[Future[Result]]:
        """Starts requests on the gateway's own machine, so that only the cable to a node limits them."""
        return [self.threads.submit(self.send, gateway.http, what, gateway.name) for _ in range(count)]

    def burst(self, gateway: Member, what: Request, count: int = 1) -> list[Result]:
        return [future.result() for future in self.start(gateway, what, count)]


@contextlib.contextmanager
def cabled_site(home: Path, binary: Path = BINARY, *, detecting: bool = False) -> Iterator[CabledSite]:
    with contextlib.ExitStack() as cleanup:
        yield CabledSite(home, cleanup, binary, detecting=detecting)
