"""Gets ONNX Runtime's library and its licences out of the wheel that `lineside runtime install` takes.

    onnxruntime.py MACHINE DIRECTORY      for example: onnxruntime.py aarch64 target/package/onnxruntime

The version and the hashes are those in node/runtime/src/library/pin.rs.
"""

import hashlib
import pathlib
import re
import subprocess
import sys
import tempfile
import zipfile

PIN = pathlib.Path(__file__).parents[2] / "node/runtime/src/library/pin.rs"
LICENCES = ["LICENSE", "ThirdPartyNotices.txt"]


def main(machine: str, directory: pathlib.Path) -> None:
    """Leaves the directory with the library and its licences, whole or not at all."""
    pin = PIN.read_text()
    version = first(r'VERSION: &str = "([^"]+)"', pin)
    wheel = first(rf'(machine: "{machine}".*?)\}}', pin)
    library = f"libonnxruntime.so.{version}"
    if directory.joinpath(library).exists():
        return
    directory.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=directory.parent) as work:
        packed = download(machine, version, first(r'\bsha256: "(\w+)"', wheel), pathlib.Path(work))
        unpacked = pathlib.Path(work, "unpacked")
        unpacked.mkdir()
        with zipfile.ZipFile(packed) as files:
            for name in LICENCES:
                unpacked.joinpath(name).write_bytes(files.read(f"onnxruntime/{name}"))
            data = files.read(f"onnxruntime/capi/{library}")
        if hashlib.sha256(data).hexdigest() != first(r'library_sha256: "(\w+)"', wheel):
            sys.exit(f"error: {library} in {packed.name} is not the one of {PIN}")
        unpacked.joinpath(library).write_bytes(data)
        unpacked.rename(directory)


def first(pattern: str, text: str) -> str:
    """What the pattern's group finds in the text."""
    found = re.search(pattern, text, re.DOTALL)
    if found is None:
        sys.exit(f"error: {PIN} is not as expected: it has nothing like {pattern}")
    return found[1]


def download(machine: str, version: str, sha256: str, into: pathlib.Path) -> pathlib.Path:
    """The wheel, from wherever this machine's pip gets it."""
    requirement = into / "requirements.txt"
    requirement.write_text(f"onnxruntime=={version} --hash=sha256:{sha256}\n")
    platform = ["--python-version", "3.12", "--platform", f"manylinux_2_28_{machine}", "--only-binary", ":all:"]
    exact = ["--quiet", "--disable-pip-version-check", "--no-deps", "--require-hashes", f"--requirement={requirement}"]
    subprocess.run([sys.executable, "-m", "pip", "download", *exact, *platform, f"--dest={into}"], check=True)
    return next(into.glob("*.whl"))


if __name__ == "__main__":
    main(sys.argv[1], pathlib.Path(sys.argv[2]))
