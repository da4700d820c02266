"""The wheel is what it says, and the guide and the QUIC example run."""

import contextlib
import io
import re
import subprocess
import sys
import tomllib
from importlib import metadata

import pytest
from harness import ROOT

PROJECT = ROOT / "client/python"
GUIDE = (ROOT / "docs/guides/python.md").read_text()


def python(*arguments):
    return subprocess.run([sys.executable, *arguments], capture_output=True, text=True, timeout=60)


def test_the_wheel_is_pure_typed_and_of_this_release():
    wheel = metadata.distribution("lineside-client")
    assert wheel.version == tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
    assert "Tag: py3-none-any" in (wheel.read_text("WHEEL") or "")
    assert "lineside_client/py.typed" in map(str, wheel.files or [])
    assert wheel.read_text("licenses/LICENSE") == (ROOT / "LICENSE").read_text()


def test_it_works_without_numpy(press):
    done = python("-c", f"""
import sys
sys.modules["numpy"] = None
from lineside_client import Client, Tensor
one = Tensor.from_list([1], "FP32")
print(Client("http://{press.http}").infer("add", dict(a=one, b=one))["sum"].tolist())
""")  # fmt: skip
    assert done.stdout == "[2.0]\n", done.stderr


def test_the_guide_s_blocks_print_what_is_below_them(cluster, gate, ca, create_key, monkeypatch):
    blocks = re.findall(r"```python\n(.*?)```\n\n```text\n(.*?)```", GUIDE, re.S)
    assert len(blocks) == GUIDE.count("```python") > 0
    monkeypatch.chdir(ROOT)
    monkeypatch.setenv("PRESS_KEY", create_key("guide"))
    press, weld = cluster["press"].http, cluster["weld"].http
    ours = {"localhost:8080": press, "10.0.0.7:8080": press, "10.0.0.8:8080": weld, "lineside-ca.pem": str(ca)}
    names = {}
    for code, shown in blocks:
        for written, real in ours.items():
            code = code.replace(written, real)
        with contextlib.redirect_stdout(io.StringIO()) as printed:
            exec(code, names)
        assert printed.getvalue() == shown


@pytest.mark.parametrize("name", ["press", "gate"])
def test_the_quic_example_gets_a_sum(cluster, gate, name, tmp_path):
    cluster.founder.command("certs", "issue", "--role", "client", "--name", f"quic-{name}", "--out", tmp_path / "identity")
    done = python(PROJECT / "examples/quic.py", tmp_path / "identity", *cluster[name].address["members"].split(":"))
    assert (done.stdout, done.stderr) == (f"{name} {{'sum': [4.0, 6.0]}}\n", "")
