"""Folders for `lineside apply`, with models that their responses tell apart."""

import contextlib
import json
import threading
from collections.abc import Iterator
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from harness import ROOT, Member, run

# The result of each ONNX operator for the inputs 6 and 2.
RESULTS = {"Add": 8, "Sub": 4, "Mul": 12, "Div": 3, "Pow": 36, "Max": 6, "Min": 2}
REQUEST = {"inputs": [{"name": name, "datatype": "FP32", "shape": [1], "data": [value]} for name, value in [("a", 6), ("b", 2)]]}


def model_bytes(operator: str, note: str = "") -> bytes:
    """The sample `add` with another operator. The note becomes its doc_string, so that the file is one of a kind."""
    graph = (ROOT / "models/repository/add/1/model.onnx").read_bytes().replace(b"Add", operator.encode())
    return graph + bytes([6 << 3 | 2, len(note)]) + note.encode()


def result(gateway: Member, model: str, key: str = "") -> float:
    """The model's result for `REQUEST`, or the HTTP status of an error."""
    response = gateway.post(f"/v2/models/{model}/infer", REQUEST, {"X-Api-Key": key} if key else {})
    return response.json()["outputs"][0]["data"][0] if response.status == 200 else response.status


def station(member: str, camera: str, extra: str = "") -> str:
    """The settings of a station that runs the sample `surface-defects`."""
    keys = {"name": "press-1", "member": member, "model": "surface-defects", "camera": camera, "deadline": "20s"}
    lines = "".join(f'{key} = "{value}"\n' for key, value in keys.items())
    return f"[[stations]]\n{lines}camera_allow_frozen = true\n{extra}\n"


@contextlib.contextmanager
def camera(url: str = "") -> Iterator[str]:
    """Serves the image of a scratched part, and yields its URL: a new one, or one that it yielded before."""
    handler = partial(SimpleHTTPRequestHandler, directory=str(ROOT / "models/samples/surface-defects"))
    with ThreadingHTTPServer(("127.0.0.1", urlsplit(url).port or 0), handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}/scratch-00.png"
        server.shutdown()


class Folder:
    """A folder, and the member through which it is applied."""

    def __init__(self, path: Path, member: Member) -> None:
        path.mkdir(exist_ok=True)
        self.path, self.member = path, member

    def write(self, name: str, content: str | bytes) -> None:
        file = self.path / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(content.encode() if isinstance(content, str) else content)

    def replace(self, name: str, old: str, new: str) -> None:
        text = (self.path / name).read_text()
        assert old in text, text
        self.write(name, text.replace(old, new))

    def model(self, name: str, operator: str, note: str = "", version: int = 1) -> None:
        self.write(f"models/{name}/{version}/model.onnx", model_bytes(operator, note or name))

    def key(self, name: str, *flags: str) -> str:
        """Adds a new API key, and returns its secret."""
        done = run("keys", "generate", self.path, "--name", name, *flags, "-o", "json")
        assert done.returncode == 0, done.stderr
        return str(json.loads(done.stdout)["key"])

    def diff(self, *flags: str) -> dict[str, Any]:
        """The changes, by name."""
        done = self.member.run("diff", self.path, *flags, "-o", "json")
        assert done.returncode in (0, 1), done.stderr
        changes = {change["name"]: change for change in json.loads(done.stdout)["changes"]}
        assert done.returncode == bool(changes)
        return changes

    def apply(self, *flags: str) -> dict[str, str]:
        """Applies the folder, and returns the action for each name. Nothing may differ afterwards."""
        changes = self.member.command("apply", self.path, *flags, timeout=300)["changes"]
        assert all(change["done"] for change in changes), changes
        assert not self.diff(*["--prune"] * ("--prune" in flags))
        return {change["name"]: change["action"] for change in changes}

    def rejection(self, *flags: str) -> str:
        """The message of an `apply` that must fail."""
        done = self.member.run("apply", self.path, *flags, timeout=300)
        assert done.returncode, done.stdout
        return done.stderr
