"""Has a release store everything that it can, and then records what it reads from a copy; `make` says how."""

import contextlib
import json
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

import stores
from check import check_fixture, install_runtime
from harness import ROOT, copy_models
from product import Product, succeed
from release import HERE, MADE, NAMES, Clock, Release, releases
from report import Report

INPUTS = HERE / "inputs"
SAMPLES = ROOT / "models/samples"


def write_models(root: Path) -> None:
    """Each form of a model: with model.toml, config.pbtxt, a tokenizer, two versions, no settings, and a single file."""
    (root / "press").mkdir(mode=0o700)
    models = copy_models(root / "press/models", ["add", "color", "embed"])
    for version in ("1", "3"):
        shutil.copytree(ROOT / "models/repository/vibration-anomaly/1", models / "vibration" / version)
    (models / "vibration/labels.txt").write_text("quiet\nloud\n")
    shutil.copy(INPUTS / "vibration.pbtxt", models / "vibration/config.pbtxt")
    shutil.copy(models / "add/1/model.onnx", models / "short.onnx")
    shutil.copy(INPUTS / "short.toml", models)
    shutil.copy(SAMPLES / "color/blue.png", root / "part.png")
    rows = json.loads((SAMPLES / "vibration-anomaly/rows.json").read_text())["rows"]
    write_json(root / "rows.json", [next(row["features"] for row in rows if row["expected"] is it) for it in (True, False)])


def write_credentials(product: Product) -> None:
    def command(*arguments: str) -> Any:
        return succeed(lambda: product.call(*arguments, "-o", "json")).json()

    command("token", "create", "--ttl", "24h", "--role", "gateway", "--name", "later")
    withdrawn = command("token", "create", "--role", "client")["token"]
    succeed(lambda: product.call("token", "revoke", withdrawn))
    never = ["--expires", "never"]
    scope = "--model add --model col* --method infer --method models.* --rate 700 --burst 600".split()
    keys = {"full": [*never, "--method", "*"], "scoped": [*never, *scope], "year": [], "revoked": never}
    lines = [f"{name} {command('keys', 'create', '--name', name, *flags)['key']}\n" for name, flags in keys.items()]
    (product.root / "keys.txt").write_text("".join(lines))
    succeed(lambda: product.call("keys", "revoke", "revoked"))
    token = command("token", "create", "--role", "client", "--name", "scada")["token"]
    succeed(lambda: product.run("certs", "join", token, "--out", str(product.root / "client")))
    succeed(lambda: product.call("certs", "revoke", "weld"))


def make_press(binary: str, root: Path, release: Release, clock: Clock) -> None:
    """`press` has the authority and is cordoned. It remembers `paint` and `mill`, and has revoked `weld`."""
    write_models(root)
    shutil.copy(INPUTS / "lineside.toml", root)
    (root / "keys.txt").touch()
    product = Product(binary, root, release, clock)
    with contextlib.ExitStack() as running:
        press = running.enter_context(product.start("press", "up", "--config", str(product.settings)))
        for name in ("weld", "paint", "mill"):
            token = succeed(lambda: product.call("token", "create", "-o", "json")).json()["token"]
            running.enter_context(product.node(name, "--join", token))
        press.wait_until(lambda: [row["state"] for row in product.members().values()] == ["alive"] * 4)
        write_credentials(product)
        succeed(lambda: product.call("cordon", "press", "--force"))
        press.wait_until((product.data / "state/cordoned").exists)
        # It ends first, so that the others have not left.
        press.stop()
    shutil.rmtree(root / "mill")
    for name in ("weld", "paint"):
        for directory in ("models", "cache", "run", "state"):
            shutil.rmtree(root / name / directory, ignore_errors=True)
    (root / "identity.json").write_text(product.run("certs", "show", "--data-dir", str(product.data), "-o", "json").out)


def write_json(file: Path, value: Any) -> None:
    file.write_text(json.dumps(value, indent=1, sort_keys=True) + "\n")


def main() -> int:
    binary, release = sys.argv[1], Release.of(*sys.argv[2:])
    install_runtime(binary)
    with tempfile.TemporaryDirectory() as work, release.ports(), contextlib.chdir(work):
        clock = Clock(MADE)
        make_press(binary, Path(work), release, clock)
        stores.make(binary, Path(work), release, clock)
        files = sorted(path.name for path in Path(work).iterdir() if path.suffix != ".log")
        subprocess.run(["tar", "--owner=0", "--group=0", "--sort=name", "-cJf", release.archive, *files], check=True)
    report = Report(str(release), None, has_names=all(release >= other for other in releases()))
    check_fixture(report, binary, release)
    if report.finish():
        return 1
    write_json(release.snapshot, {"version": str(release), **{part: report.seen.pop(part) for part in ("answers", "stores")}})
    if report.has_names:
        write_json(NAMES, report.seen)
    print(f"{release.archive.name} has {release.archive.stat().st_size // 1000} kB")
    return 0


if __name__ == "__main__":
    sys.exit(main())
