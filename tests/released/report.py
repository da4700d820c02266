"""What was checked, and what a JSON value looks like: the names in it, with their types."""

import math
import re
from pathlib import Path
from typing import Any

# The types that were seen at each path of a value, e.g. {".models[].name": ["string"]}.
Names = dict[str, list[str]]

TYPES = {dict: "object", list: "array", str: "string", bool: "boolean", int: "number", float: "number"}
WHY_CHARS_MAX = 600


class Report:
    """Counts checks, and compares what there is with what a release had. Without `released`, it records that."""

    def __init__(self, name: str, released: dict[str, Any] | None, has_names: bool) -> None:
        self.name = name
        self.has_names = has_names
        self.write = released is None
        self.released = released or {}
        self.seen: dict[str, Any] = {part: {} for part in ("answers", "stores", "cli", "http", "metrics", "defaults")}
        lines = Path(__file__).with_name("removed.txt").read_text().splitlines()
        self.removed = [text for line in lines if (text := line.partition("#")[0].strip())]
        self.passed = 0
        self.failed = 0
        self.skipped = 0

    def say(self, text: str) -> None:
        print(f"{self.name}: {text}", flush=True)

    def check(self, good: object, what: str, why: object = "") -> bool:
        if good:
            self.passed += 1
        else:
            self.failed += 1
            self.say(f"FAILED  {what}" + (f": {str(why)[:WHY_CHARS_MAX]}" if why != "" else ""))
        return bool(good)

    def check_name(self, good: object, what: str, why: object = "") -> None:
        """Checks a name or a default, which removed.txt may list."""
        if not good and any(text in what for text in self.removed):
            self.say(f"listed in removed.txt: {what}")
        else:
            self.check(good, what, why)

    def left_out(self, part: str, why: str) -> None:
        """A part that cannot run here."""
        self.skipped += 1
        self.say(f"skipped: {part}, as {why}")

    def kept(self, what: str, released: Names, now: Names) -> None:
        """Nothing that was there may be gone or be of another type; more is fine."""
        for path, kinds in released.items():
            before, after = set(kinds) - {"null"}, set(now.get(path, [])) - {"null"}
            if path not in now:
                self.check_name(False, f"{what} has no {path} any more")
            elif before and after and not before <= after:
                self.check(False, f"{what}: {path} was {kinds_text(before)}", f"it is {kinds_text(after)}")
            else:
                self.check(True, what)

    def finish(self) -> int:
        self.say(f"{self.passed} passed, {self.failed} failed, {self.skipped} skipped")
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


def difference(released: Any, now: Any, path: str = "") -> str:
    """The first value that is gone or has changed, if any. More keys are fine, and so is another ONNX Runtime's rounding."""
    if isinstance(released, dict) and isinstance(now, dict):
        if gone := sorted(released.keys() - now.keys()):
            return f"{path}.{gone[0]} is gone"
        found = (difference(item, now[key], f"{path}.{key}") for key, item in released.items())
    elif isinstance(released, list) and isinstance(now, list) and len(released) == len(now):
        found = (difference(item, now[index], f"{path}[{index}]") for index, item in enumerate(released))
    else:
        is_float = float in (kinds := {type(released), type(now)}) and kinds <= {int, float}
        is_same = math.isclose(released, now, rel_tol=1e-3, abs_tol=1e-4) if is_float else released == now
        return "" if is_same else f"{path or 'it'} is {now!r}, and was {released!r}"
    return next(filter(None, found), "")
