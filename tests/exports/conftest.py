"""Runs the recipes that the selected tests need, and prints the largest differences at the end."""

import shutil
import subprocess
import sys

import pytest
import references
from catalog import HERE, RECIPES
from harness import Member


@pytest.fixture(scope="session")
def recipe_output(request):
    """Makes what is out of date in one process, since the libraries load slowly."""
    specs = [getattr(item, "callspec", None) for item in request.session.items]
    names = {spec.params["recipe"] for spec in specs if spec and "recipe" in spec.params}
    if due := [name for name in RECIPES if name in names and not RECIPES[name].is_cached()]:
        command = [sys.executable, str(HERE / "make.py"), *due]
        return subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True).stdout
    return ""


@pytest.fixture
def recipe(request, recipe_output):
    recipe = RECIPES[request.param]
    _, found, rest = recipe_output.partition(f"recipe {recipe.name} failed")
    assert recipe.is_cached(), rest[:6000] if found else recipe_output[-6000:]
    return recipe


@pytest.fixture
def repository(recipe, tmp_path):
    """Holds the exported folder, unchanged."""
    shutil.copytree(recipe.folder, tmp_path / "models" / recipe.name)
    yield tmp_path / "models"
    shutil.rmtree(tmp_path / "models")


@pytest.fixture
def member(recipe, repository, tmp_path):
    with Member(tmp_path, models=repository) as member:
        member.wait_for_models([recipe.name])
        yield member
        # Shown if the test failed.
        print(member.run("models", recipe.name).stdout, member.logs())


def pytest_terminal_summary(terminalreporter):
    references.report(terminalreporter.write_line)
