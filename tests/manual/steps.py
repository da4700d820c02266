"""Reads a page as a list of steps, and compares outputs with what it shows. docs/internals/testing.md has the syntax."""

import json
import re
from collections.abc import Iterable
from dataclasses import dataclass, replace
from typing import Any

ANY = "…"
DEFAULT_MACHINE = "press"
DIRECTIVES = "continues|needs|plug|unplug|keepalived|screenshot|copy"
BLOCK_OR_DIRECTIVE = re.compile(rf"^```(\w*)\n(.*?)^```$|^<!-- ({DIRECTIVES}): (.*?) -->$", re.M | re.S)
SAVED = re.compile(r"\b(as|to)\s+`([^`\s]*\.\w+)`:\n\n\Z")
PROMPT = re.compile(r"([a-z]*)\$ (.*)")
EXIT_CODE = re.compile(r"# exits with (\d+)$")
# Such as a join token: a word of which a page shows only the beginning.
ABBREVIATED = re.compile(rf"([^\s'\"=]+){ANY}")


@dataclass(frozen=True)
class Output:
    """What a page shows below a command."""

    text: str
    is_json: bool = False

    def mismatch(self, actual: str) -> str | None:
        """Describes the first difference."""
        if self.is_json:
            try:
                document = json.loads(actual)
            except ValueError as error:
                return f"it is not JSON: {error}"
            return json_mismatch(json.loads(self.text), document, "the output")
        # Each search goes on where the last one ended, which checks the order.
        lines: Iterable[str] = iter(actual.splitlines())
        if self.text.startswith("AGE "):
            # Rows that are sorted by time have no fixed order.
            lines = actual.splitlines()
        shown = (line for line in self.text.splitlines() if line.strip() not in ("", ANY))
        return next((f"it lacks {line!r}" for line in shown if not any(matches(line, other) for other in lines)), None)


@dataclass(frozen=True)
class Command:
    machine: str
    text: str
    exit_code: int = 0
    output: Output | None = None


@dataclass(frozen=True)
class File:
    """It is saved on the machine of the next command."""

    path: str
    text: str
    append: bool


@dataclass(frozen=True)
class Directive:
    name: str
    argument: str


Step = Command | File | Directive


def parse(page: str) -> list[Step]:
    steps: list[Step] = []
    end, previous_language = 0, None
    for match in BLOCK_OR_DIRECTIVE.finditer(page):
        language, text, directive, argument = match.groups()
        before = page[end : match.start()]
        if directive:
            steps.append(Directive(directive, argument))
        elif language == "console":
            steps += commands(text)
        elif previous_language == "console" and language in ("text", "json") and not before.strip():
            assert isinstance(steps[-1], Command)
            steps[-1] = replace(steps[-1], output=Output(text, language == "json"))
        elif saved := SAVED.search(before):
            steps.append(File(saved[2], text, append=saved[1] == "to"))
        end, previous_language = match.end(), language
    return steps


def commands(block: str) -> list[Command]:
    found: list[Command] = []
    for line in block.splitlines():
        if prompt := PROMPT.fullmatch(line):
            found.append(Command(prompt[1] or DEFAULT_MACHINE, prompt[2]))
        elif found and line.startswith(" "):
            found[-1] = replace(found[-1], text=f"{found[-1].text}\n{line}")
        else:
            raise ValueError(f"a console block holds output, which nothing compares: {line}")
    return [replace(each, exit_code=int(code[1])) if (code := EXIT_CODE.search(each.text)) else each for each in found]


def completed(command: str, outputs: list[str]) -> str:
    """Replaces each abbreviated word with the latest word of these outputs that begins so."""

    def complete(word: re.Match[str]) -> str:
        found = re.findall(rf"{re.escape(word[1])}[^\s'\",]+", "\n".join(outputs))
        assert found, f"no output so far has {word[0]}"
        return str(found[-1])

    return ABBREVIATED.sub(complete, command)


def matches(shown: str, actual: str) -> bool:
    """Columns are as wide as their values, so the number of spaces does not count."""
    pattern = ".*".join(map(re.escape, " ".join(shown.split()).split(ANY)))
    return re.fullmatch(pattern, " ".join(actual.split())) is not None


def json_mismatch(shown: Any, actual: Any, place: str) -> str | None:
    if isinstance(shown, dict) and isinstance(actual, dict):
        if missing := shown.keys() - actual.keys():
            return f"{place} lacks {sorted(missing)}"
        mismatches = [json_mismatch(value, actual[name], f"{place}.{name}") for name, value in shown.items()]
    elif isinstance(shown, list) and isinstance(actual, list) and shown[-1:] == [ANY]:
        absent = (element for element in shown[:-1] if all(json_mismatch(element, other, place) for other in actual))
        mismatches = [f"{place} lacks {element}" for element in absent]
    elif isinstance(shown, list) and isinstance(actual, list) and len(shown) == len(actual):
        mismatches = [json_mismatch(element, other, place) for element, other in zip(shown, actual, strict=True)]
    elif isinstance(shown, float) and isinstance(actual, float):
        # A page shows a rounded number, and CPUs differ in the last digits.
        is_close = abs(shown - actual) <= 10 ** -max(len(repr(shown).partition(".")[2]), 2)
        mismatches = [] if is_close else [f"{place} is {actual}, not {shown}"]
    else:
        is_equal = matches(shown, actual) if isinstance(shown, str) and isinstance(actual, str) else shown == actual
        mismatches = [] if is_equal or shown == ANY else [f"{place} is {actual!r}, not {shown!r}"]
    return next(filter(None, mismatches), None)
