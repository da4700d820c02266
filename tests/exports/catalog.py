"""Lists the recipes without importing them, since their libraries take a minute to load."""

import ast
import hashlib
from dataclasses import dataclass
from pathlib import Path

from harness import ROOT

HERE = Path(__file__).parent
CACHE = ROOT / "target/exports"
# The web UI's tests and the stories find these in models/test.
IN_MODELS_TEST = {"anomaly", "entities", "reranker", "table-classes", "text-labels"}


@dataclass(frozen=True)
class Recipe:
    module: str
    function: str
    kind: str
    committed: bool
    # Changes with the code that the recipe uses, and with the pinned libraries.
    key: str

    @property
    def name(self):
        return self.function.replace("_", "-")

    @property
    def folder(self):
        if self.committed:
            return ROOT / "models" / ("test" if self.name in IN_MODELS_TEST else "exported") / self.name
        return CACHE / "models" / self.name

    @property
    def reference(self):
        return (ROOT / "models" if self.committed else CACHE) / "references" / f"{self.name}.json"

    @property
    def key_file(self):
        return CACHE / "keys" / self.name

    def is_cached(self):
        return self.key_file.exists() and self.key_file.read_text() == self.key


def definitions(file):
    """The top-level functions and constants of a module, by name."""
    found: dict[str, ast.stmt] = {}
    for node in ast.parse(file.read_text()).body:
        if isinstance(node, ast.FunctionDef):
            found[node.name] = node
        elif isinstance(node, ast.Assign):
            found[ast.unparse(node.targets[0])] = node
    return found


def key(function, scope):
    used, pending = set(), [function]
    while pending:
        if (name := pending.pop()) in scope and name not in used:
            used.add(name)
            pending += [node.id for node in ast.walk(scope[name]) if isinstance(node, ast.Name)]
    pins = [line for file in sorted(HERE.glob("requirements*.txt")) for line in file.read_text().split() if "==" in line]
    return hashlib.sha256(repr([pins, [ast.dump(scope[name]) for name in sorted(used)]]).encode()).hexdigest()


def recipes():
    shared = definitions(HERE / "recipes/common.py") | definitions(HERE / "recipes/detection.py")
    for file in sorted(HERE.glob("recipes/*.py")):
        own = definitions(file)
        for name, node in own.items():
            for mark in getattr(node, "decorator_list", []):
                if isinstance(mark, ast.Call) and ast.unparse(mark.func) == "recipe":
                    yield Recipe(file.stem, name, ast.literal_eval(mark.args[0]), bool(mark.keywords), key(name, shared | own))


RECIPES = {recipe.name: recipe for recipe in recipes()}
