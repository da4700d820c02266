"""The prompts in the corpus of chat templates are those of Jinja2, set up as transformers does.

A unit test of node/generation compares the node with the same corpus. To add a case, name its conversations in `prompts` and
run this file as a program, which fills in the prompts: `python test_chat_templates.py [CORPUS]`.
"""

import json
import sys
from datetime import UTC, datetime
from pathlib import Path
from typing import ClassVar

from jinja2 import TemplateError, nodes
from jinja2.ext import Extension
from jinja2.sandbox import ImmutableSandboxedEnvironment

CORPUS = Path(__file__).parents[2] / "node/generation/src/template/corpus.json"
NOW = datetime.fromtimestamp(1_798_045_200, UTC)
CONTINUE = "CONTINUE_FINAL_MESSAGE_TAG "


class Generation(Extension):
    """The tag that marks the assistant's text for training."""

    tags: ClassVar = {"generation"}

    def parse(self, parser):
        next(parser.stream)
        return nodes.Scope(parser.parse_statements(["name:endgeneration"], drop_needle=True))


def raise_exception(message):
    raise TemplateError(message)


def tojson(value, ensure_ascii=False, indent=None, separators=None, sort_keys=False):
    return json.dumps(value, ensure_ascii=ensure_ascii, indent=indent, separators=separators, sort_keys=sort_keys)


JINJA = ImmutableSandboxedEnvironment(
    trim_blocks=True, lstrip_blocks=True, extensions=[Generation, "jinja2.ext.loopcontrols"]
)
JINJA.filters["tojson"] = tojson
JINJA.globals |= {"raise_exception": raise_exception, "strftime_now": NOW.strftime}


def render(template, messages, tools=None, options=None, ending="prompt"):
    """The prompt, or None where the template or transformers rejects the conversation."""
    names = ("reasoning_content", "reasoning", "thinking")
    messages = [m | dict.fromkeys(names if "reasoning" in m else (), m.get("reasoning")) for m in messages]
    last = messages[-1]["content"]
    if ending == "continue":
        messages[-1]["content"] += CONTINUE
    variables = {"bos_token": "<s>", "eos_token": "</s>", "documents": None} | (options or {})
    try:
        text = template.render(variables, messages=messages, tools=tools, add_generation_prompt=ending == "prompt")
    except (TemplateError, TypeError, ValueError):
        return None
    if ending != "continue":
        return text
    head, tag, tail = text.rpartition(CONTINUE.strip())
    if not tag or last.strip() not in text:
        return None
    return head if tail.startswith(" ") else head.rstrip()


def prompts(corpus, case):
    template = JINJA.from_string(case["template"])
    return {name: render(template, **corpus["conversations"][name]) for name in case["prompts"]}


def test_the_corpus_has_the_prompts_of_jinja2():
    corpus = json.loads(CORPUS.read_text())
    for name, case in corpus["cases"].items():
        assert case["prompts"] == prompts(corpus, case), name


def fill_in(path):
    corpus = json.loads(path.read_text())
    for case in corpus["cases"].values():
        case["prompts"] = prompts(corpus, case)
    # One entry a line.
    parts = (
        f'"{part}": {{\n' + ",\n".join(f"  {json.dumps(k)}: {json.dumps(v)}" for k, v in entries.items()) + "\n}"
        for part, entries in corpus.items()
    )
    path.write_text("{" + ", ".join(parts) + "}\n")


if __name__ == "__main__":
    fill_in(Path(sys.argv[1]) if sys.argv[1:] else CORPUS)
