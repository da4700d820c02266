"""Writes the licences of all crates that are linked into the binary `lineside`, as their authors wrote them.

licences.py TARGET >FILE, for example: licences.py x86_64-unknown-linux-gnu >licences.txt
"""

import json
import pathlib
import re
import subprocess
import sys
from typing import Any

LICENCE = re.compile(r"(licen[sc]es?|copying|notice|copyright|unlicense)([-_. ].*)?", re.IGNORECASE)
SOURCES = {".c", ".h", ".html", ".json", ".py", ".rs", ".sh", ".toml"}
# For the few crates that name a licence and bring no text: that of Apache is this project's own.
APACHE = pathlib.Path(__file__).parents[2] / "LICENSE"
MIT = """\
Copyright (c) {authors}

Permission is hereby granted, free of charge, to any person obtaining a copy of this software and associated
documentation files (the "Software"), to deal in the Software without restriction, including without limitation the
rights to use, copy, modify, merge, publish, distribute, sublicense, and/or sell copies of the Software, and to permit
persons to whom the Software is furnished to do so, subject to the following conditions:

The above copyright notice and this permission notice shall be included in all copies or substantial portions of the
Software.

THE SOFTWARE IS PROVIDED "AS IS", WITHOUT WARRANTY OF ANY KIND, EXPRESS OR IMPLIED, INCLUDING BUT NOT LIMITED TO THE
WARRANTIES OF MERCHANTABILITY, FITNESS FOR A PARTICULAR PURPOSE AND NONINFRINGEMENT. IN NO EVENT SHALL THE AUTHORS OR
COPYRIGHT HOLDERS BE LIABLE FOR ANY CLAIM, DAMAGES OR OTHER LIABILITY, WHETHER IN AN ACTION OF CONTRACT, TORT OR
OTHERWISE, ARISING FROM, OUT OF OR IN CONNECTION WITH THE SOFTWARE OR THE USE OR OTHER DEALINGS IN THE SOFTWARE.
"""

Crate = dict[str, Any]


def main(target: str) -> None:
    """Each text once, below the crates that have it."""
    crates_by_text: dict[str, list[str]] = {}
    for crate in linked(target):
        for text in licences(crate):
            crates_by_text.setdefault(text, []).append(f"{crate['name']} {crate['version']}, {crate['license']}")
    for text, crates in crates_by_text.items():
        print("=" * 100, *crates, "-" * 100, text, "", sep="\n")


def linked(target: str) -> list[Crate]:
    """Foreign crates whose code is in the binary: neither macros nor what only builds it."""
    tree = cargo("tree", "--package=lineside", "--edges=normal,no-proc-macro", f"--target={target}", "--prefix=none")
    names = {tuple(line.split()[:2]) for line in tree.splitlines()}
    packages: list[Crate] = json.loads(cargo("metadata", "--format-version=1"))["packages"]
    return [crate for crate in packages if crate["source"] and (crate["name"], f"v{crate['version']}") in names]


def cargo(command: str, *arguments: str) -> str:
    """What cargo answers from the lock file."""
    return subprocess.check_output(["cargo", command, "--locked", *arguments], text=True)


def licences(crate: Crate) -> list[str]:
    """The texts in the crate's source, those of C libraries inside it too."""
    files = sorted(pathlib.Path(crate["manifest_path"]).parent.rglob("*"))
    found = [file for file in files if LICENCE.fullmatch(file.name) and file.suffix not in SOURCES and file.is_file()]
    if found:
        return [file.read_text(errors="replace").strip() for file in found]
    if crate["license"] == "Apache-2.0":
        return [APACHE.read_text().strip()]
    if "MIT" not in crate["license"]:
        sys.exit(f"error: {crate['name']} has no text of its licence, {crate['license']}: add it to {__file__}")
    return [MIT.format(authors=", ".join(crate["authors"]) or f"the authors of {crate['name']}")]


if __name__ == "__main__":
    main(sys.argv[1])
