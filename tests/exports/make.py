"""Exports models and records what their makers' libraries give for them.

tests/exports/make               what is missing or out of date in target/exports
tests/exports/make NAME...       these, even if they are up to date
tests/exports/make --committed   the small models in models/ that `just real` compares
"""

import argparse
import contextlib
import importlib
import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
import traceback
from pathlib import Path

from catalog import CACHE, RECIPES

# The libraries must not report usage, install packages, or write to the home directory.
ENVIRONMENT = {
    "HF_HUB_DISABLE_TELEMETRY": "1",
    "HF_HUB_DISABLE_PROGRESS_BARS": "1",
    "NO_ALBUMENTATIONS_UPDATE": "1",
    "YOLO_AUTOINSTALL": "false",
    "YOLO_OFFLINE": "true",
    "YOLO_VERBOSE": "false",
    "YOLO_CONFIG_DIR": str(CACHE),
    "RF_HOME": str(CACHE / "rfdetr"),
    # One thread adds up in one order, so that a recipe gives the same numbers again.
    "OMP_NUM_THREADS": "1",
    "TOKENIZERS_PARALLELISM": "false",
}
TRANSFORMERS_5 = f"{sys.prefix}/transformers5"
MODULES_WITH_TRANSFORMERS_5 = {"roboflow"}
# As many as a 32-bit float has.
DIGITS = 7


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--committed", action="store_true")
    parser.add_argument("names", nargs="*")
    options = parser.parse_args()
    if unknown := set(options.names) - RECIPES.keys():
        parser.error(f"no recipe for {', '.join(unknown)}; there are {', '.join(RECIPES)}")
    due = (lambda recipe: recipe.committed) if options.committed else lambda recipe: not (recipe.committed or recipe.is_cached())
    chosen = [RECIPES[name] for name in options.names] or list(filter(due, RECIPES.values()))
    CACHE.mkdir(parents=True, exist_ok=True)
    os.environ.update(ENVIRONMENT)
    apart = [recipe for recipe in chosen if recipe.module in MODULES_WITH_TRANSFORMERS_5 and TRANSFORMERS_5 not in sys.path]
    results = [succeeds(recipe) for recipe in chosen if recipe not in apart]
    if apart:
        environment = os.environ | {"PYTHONPATH": f"{TRANSFORMERS_5}:{os.environ['PYTHONPATH']}"}
        command = [sys.executable, __file__, *(recipe.name for recipe in apart)]
        results.append(subprocess.run(command, env=environment).returncode == 0)
    sys.exit(not all(results))


def succeeds(recipe):
    """A recipe that fails does not stop the others."""
    start = time.process_time()
    try:
        make(recipe)
    except Exception:
        print(f"recipe {recipe.name} failed\n{traceback.format_exc()}", flush=True)
        return False
    print(f"recipe {recipe.name} took {time.process_time() - start:.0f} s", flush=True)
    return True


def make(recipe):
    function = getattr(importlib.import_module(f"recipes.{recipe.module}"), recipe.function)
    recipe.key_file.unlink(missing_ok=True)
    for file in (recipe.folder, recipe.reference, recipe.key_file):
        file.parent.mkdir(parents=True, exist_ok=True)
    # Exporters leave files in the working directory.
    with tempfile.TemporaryDirectory(dir=CACHE) as scratch, contextlib.chdir(scratch):
        folder = Path(scratch, "exported")
        folder.mkdir()
        cases = function(folder)
        if recipe.committed:
            importlib.import_module("recipes.common").strip_debug_information(folder)
        shutil.rmtree(recipe.folder, ignore_errors=True)
        shutil.move(folder, recipe.folder)
    for case in cases:
        if image := case.get("image"):
            case["image"] = f"{image.info['name']}-{image.width}x{image.height}.png"
            image.save(recipe.reference.with_name(case["image"]), icc_profile=None)
    cases = json.loads(json.dumps(cases), parse_float=lambda number: float(f"{float(number):.{DIGITS}g}"))
    lines = ",\n".join(json.dumps(case, ensure_ascii=False, allow_nan=False) for case in cases)
    recipe.reference.write_text(f'{{"kind": "{recipe.kind}", "cases": [\n{lines}\n]}}\n')
    recipe.key_file.write_text(recipe.key)


if __name__ == "__main__":
    main()
