"""Where answers have to be quick, a long prompt still has the time that it takes to read."""

import json
import shutil
import urllib.error
import urllib.request

import pytest
from conftest import ROOT
from wire import Node

MODEL = "smollm2"
# A small machine reads them in a second at best.
WORDS = 400


@pytest.fixture
def hasty(tmp_path):
    """A node that gives requests a fifth of a second."""
    shutil.copytree(ROOT / "models/real" / MODEL, tmp_path / "models" / MODEL)
    node = Node(tmp_path, tmp_path / "models", LINESIDE__GATEWAY__DEADLINE="200ms")
    yield node
    node.close()


def ask(node, first, **headers):
    prompt = " ".join(f"part {first + number}" for number in range(WORDS // 2))
    asked = json.dumps({"model": MODEL, "prompt": prompt, "max_tokens": 1}).encode()
    request = urllib.request.Request(f"http://127.0.0.1:{node.http}/v1/completions", asked, headers)
    with urllib.request.urlopen(request, timeout=60) as answer:
        return json.load(answer)["usage"]


def test_a_long_prompt_has_longer_unless_its_caller_says_how_long(hasty):
    assert ask(hasty, 1000)["prompt_tokens"] > WORDS
    with pytest.raises(urllib.error.HTTPError, match="504"):
        ask(hasty, 5000, **{"X-Request-Timeout-Ms": "200"})
