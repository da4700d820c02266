"""What was checked, and what a JSON value looks like: the names in it, with their types."""

import json
import math
import re
from pathlib import Path
from typing import Any

# The types that were seen at each path of a value, e.g. {".models[].name": ["string"]}.
Names = dict[str, list[str]]

TYPES = {dict: "object", list: "array", str: "string", bool: "boolean", int: "number", float: "number"}
WHY_CHARS_MAX = 600


class Report:
    """Counts checks, and compares what there is with what a release had."""

    def __init__(self, snapshot: Path, write: bool) -> None:
        if not write and not snapshot.exists():
            raise SystemExit(f"{snapshot} is missing: write it with --snapshot")
        self.snapshot = snapshot
        self.write = write
        self.released: dict[str, Any] = {} if write else json.loads(snapshot.read_text())
        self.seen: dict[str, Any] = {"flags": [], "cli": {}, "http": {}, "metrics": {}, "routes": [], "answers": {}}
        self.passed = 0
        self.failed = 0
        self.skipped = 0

    def check(self, good: object, what: str, why: object = "") -> bool:
        if good:
            self.passed += 1
        else:
            self.failed += 1
            print(f"  FAILED  {what}" + (f": {str(why)[:WHY_CHARS_MAX]}" if why != "" else ""), flush=True)
        return bool(good)

    def left_out(self, part: str, why: str) -> None:
        """A part that cannot run here."""
        self.skipped += 1
        print(f"  skipped: {part}, as {why}", flush=True)

    def kept(self, what: str, released: Names, now: Names) -> None:
        """Nothing that was there may be gone or be of another type; more is fine."""
        for path, kinds in released.items():
            before, after = set(kinds) - {"null"}, set(now.get(path, [])) - {"null"}
            if path not in now:
                self.check(False, f"{what} has no {path} any more")
            elif before and after and not before <= after:
                self.check(False, f"{what}: {path} was {kinds_text(before)}", f"it is {kinds_text(after)}")
            else:
                self.check(True, what)

    def finish(self, name: str) -> int:
        if self.write:
            self.snapshot.write_text(json.dumps(self.seen, indent=1, sort_keys=True) + "\n")
            print(f"{self.snapshot.name} written")
        print(f"{name}: {self.passed} passed, {self.failed} failed, {self.skipped} skipped", flush=True)
        return 1 if self.failed else 0


def kinds_text(kinds: set[str]) -> str:
    return "/".join(sorted(kinds))


def names(value: Any) -> Names:
    found: dict[str, set[str]] = {}
    collect(value, "", found)
    return {path: sorted(kinds) for path, kinds in sorted(found.items())}


def collect(value: Any, path: str, found: dict[str, set[str]]) -> None:
    found.setdefault(path or ".", set()).add(TYPES.get(type(value), "null"))
    if isinstance(value, dict):
        for key, item in value.items():
            # Ids as keys are other ones in each cluster.
            collect(item, f"{path}.{'*' if re.fullmatch(r'[0-9a-f]{16,}', key) else key}", found)
    elif isinstance(value, list):
        for item in value:
            collect(item, path + "[]", found)


def alike(released: Any, now: Any) -> bool:
    """Whether it is the same answer, as far as another ONNX Runtime can give it."""
    if isinstance(released, dict):
        return isinstance(now, dict) and all(key in now and alike(item, now[key]) for key, item in released.items())
    if isinstance(released, list):
        return isinstance(now, list) and len(released) == len(now) and all(map(alike, released, now))
    if isinstance(released, float) or isinstance(now, float):
        return isinstance(now, (int, float)) and math.isclose(released, now, rel_tol=1e-3, abs_tol=1e-4)
    return bool(released == now)
