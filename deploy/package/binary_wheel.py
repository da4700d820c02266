"""Packs a directory as a wheel for every version of Python: it has programs and data, and no module.

    binary_wheel.py TREE PLATFORM LEVEL DIRECTORY      for example: binary_wheel.py tree manylinux_2_28_x86_64 9 out

TREE has NAME-VERSION.data and NAME-VERSION.dist-info with METADATA. All times are SOURCE_DATE_EPOCH.
"""

import base64
import csv
import hashlib
import io
import os
import pathlib
import stat
import sys
import time
import zipfile

# 1980: the format has no earlier time.
ZIP_EPOCH = 315_532_800


def main(tree: pathlib.Path, platform: str, level: int, directory: pathlib.Path) -> None:
    """Writes the wheel, with the metadata last, as the specification recommends."""
    about = next(tree.glob("*.dist-info"))
    tag = f"py3-none-{platform}"
    about.joinpath("WHEEL").write_text(f"Wheel-Version: 1.0\nGenerator: lineside\nRoot-Is-Purelib: false\nTag: {tag}\n")
    record = io.StringIO()
    rows = csv.writer(record, lineterminator="\n")
    with zipfile.ZipFile(directory / f"{about.stem}-{tag}.whl", "w") as wheel:
        for file in sorted(path for path in tree.rglob("*") if path.is_file()):
            name, data = file.relative_to(tree).as_posix(), file.read_bytes()
            wheel.writestr(entry(name, file.parent.name == "scripts"), data, zipfile.ZIP_DEFLATED, level)
            digest = base64.urlsafe_b64encode(hashlib.sha256(data).digest()).rstrip(b"=").decode()
            rows.writerow([name, f"sha256={digest}", len(data)])
        rows.writerow([f"{about.name}/RECORD", "", ""])
        wheel.writestr(entry(f"{about.name}/RECORD", False), record.getvalue(), zipfile.ZIP_DEFLATED, level)


def entry(name: str, is_program: bool) -> zipfile.ZipInfo:
    """A file's header, with nothing of the machine that packs it."""
    info = zipfile.ZipInfo(name, time.gmtime(max(int(os.environ["SOURCE_DATE_EPOCH"]), ZIP_EPOCH))[:6])
    # pip makes a file executable only if it is also marked as a regular one.
    info.external_attr = (stat.S_IFREG | (0o755 if is_program else 0o644)) << 16
    return info


if __name__ == "__main__":
    main(pathlib.Path(sys.argv[1]), sys.argv[2], int(sys.argv[3]), pathlib.Path(sys.argv[4]))
