"""Where answers have to be quick, a long prompt still has the time that it takes to read."""

import pytest
from harness import Member, copy_models

MODEL = "smollm2"
# A small machine reads them in a second at best.
WORDS = 400
# One token of 14 bytes. The extra time is per byte, so it is enough on a busy machine, too.
WORD = " understanding"


@pytest.fixture
def hasty(tmp_path):
    """A node that gives requests a fifth of a second."""
    models = copy_models(tmp_path / "models", [MODEL])
    with Member(tmp_path, models=models, settings={"LINESIDE__GATEWAY__DEADLINE": "200ms"}) as node:
        node.wait_for_models([MODEL])
        yield node


def ask(node, first, **headers):
    # Another start, so that no prefix is cached.
    prompt = f"{first}{WORD * WORDS}"
    return node.post("/v1/completions", {"model": MODEL, "prompt": prompt, "max_tokens": 1}, headers)


def test_a_long_prompt_has_longer_unless_its_caller_says_how_long(hasty):
    response = ask(hasty, 1000)
    assert response.status == 200 and response.json()["usage"]["prompt_tokens"] > WORDS, response
    assert ask(hasty, 5000, **{"X-Request-Timeout-Ms": "200"}).status == 504
