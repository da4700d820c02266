"""The release file of nats-server goes into a package only with the right hash."""

import hashlib
import os
import pathlib
import subprocess
import tarfile
import zipfile

from machine import HERE, told

ARCHITECTURE = {"x86_64": "amd64", "aarch64": "arm64"}[os.uname().machine]


def release(directory: pathlib.Path, version: str, architecture: str = ARCHITECTURE) -> pathlib.Path:
    """A stand-in with the name and the layout of the makers' file."""
    tree = directory / f"nats-server-v{version}-linux-{architecture}"
    tree.mkdir()
    for name in ["nats-server", "LICENSE"]:
        tree.joinpath(name).write_text(f"the {name}")
    file = directory / f"{tree.name}.tar.gz"
    with tarfile.open(file, "w:gz") as archive:
        archive.add(tree, tree.name)
    return file


def build(file: pathlib.Path, *, with_hash: bool) -> subprocess.CompletedProcess[str]:
    """Packs a small program with the release file, into the directory `out` beside it."""
    command = [HERE.parents[1] / "deploy/package/build", "--binary", "/bin/true", "--level", "0", "--only", "wheel"]
    named = ["--nats-sha256", hashlib.sha256(file.read_bytes()).hexdigest()] if with_hash else []
    return told([*command, "--out", file.parent / "out", "--nats-server", file, *named])


def test_a_file_that_is_not_the_makers_is_rejected(tmp_path: pathlib.Path) -> None:
    for done, why in [
        (build(release(tmp_path, "2.15.0"), with_hash=False), "has the hash"),
        (build(release(tmp_path, "9.0.0"), with_hash=False), "is not known"),
        (build(release(tmp_path, "9.0.0", "s390x"), with_hash=True), "has no nats-server for"),
    ]:
        assert done.returncode == 1 and why in done.stderr, done
    assert not list(tmp_path.glob("out/*"))


def test_the_server_lies_beside_the_binary_with_its_licence(tmp_path: pathlib.Path) -> None:
    done = build(release(tmp_path, "9.0.0"), with_hash=True)
    assert done.returncode == 0, done
    name = f"lineside-{os.environ['NEW']}"
    with zipfile.ZipFile(next(tmp_path.glob("out/*.whl"))) as wheel:
        assert wheel.read(f"{name}.data/scripts/nats-server") == b"the nats-server"
        assert wheel.read(f"{name}.dist-info/licenses/nats-server/LICENSE") == b"the LICENSE"
    subprocess.run(["sha256sum", "--check", "--strict", "SHA256SUMS"], cwd=tmp_path / "out", check=True)
