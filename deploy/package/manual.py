"""Copies the manual, with the repository's files that it links to and that its examples read.

    manual.py DIRECTORY      in the repository's root

Those files go into DIRECTORY/repository, which stands in for the repository's root where there is no checkout.
"""

import os
import pathlib
import re
import sys

MANUAL = pathlib.Path("docs")
EXAMPLES_READ = [pathlib.Path("models/repository"), pathlib.Path("models/samples")]
# The path of a relative link, without its anchor.
LINK = re.compile(r"(?<=\]\()[\w./-]+(?=[#)])")


def main(directory: pathlib.Path) -> None:
    """Follows the links of each page that it copies."""
    waiting, seen = [MANUAL, *EXAMPLES_READ], set()
    while waiting:
        path = waiting.pop()
        if path in seen or path.name == "__pycache__":
            continue
        seen.add(path)
        if path.is_dir():
            waiting += path.iterdir()
            continue
        copy = directory / place(path)
        copy.parent.mkdir(parents=True, exist_ok=True)
        copy.write_bytes(relinked(path, waiting).encode() if path.suffix == ".md" else path.read_bytes())


def relinked(page: pathlib.Path, targets: list[pathlib.Path]) -> str:
    """The page with links that hold in the copy. Adds what they lead to to `targets`."""

    def moved(link: re.Match[str]) -> str:
        target = pathlib.Path(os.path.normpath(page.parent / link[0]))
        if not target.exists():  # Code, such as `list[0](argument)`.
            return link[0]
        targets.append(target)
        return os.path.relpath(place(target), place(page).parent)

    return LINK.sub(moved, page.read_text(encoding="utf-8"))


def place(path: pathlib.Path) -> pathlib.Path:
    """Where a file of the repository lies in the copy."""
    return path.relative_to(MANUAL) if path.is_relative_to(MANUAL) else "repository" / path


if __name__ == "__main__":
    main(pathlib.Path(sys.argv[1]))
