"""The test of the manual reads pages as testing.md says, and notices wrong outputs."""

import pytest
from steps import Command, Directive, File, Output, parse

PAGE = """Save this as
`a.toml`:

```toml
a = 1
```

<!-- unplug: weld -->

```console
$ one \\
    two
weld$ three  # exits with 3
```

```text
done
```

```sh
not run
```

```text
not compared
```
"""


def test_a_page_has_files_directives_and_commands():
    assert parse(PAGE) == [
        File("a.toml", "a = 1\n", append=False),
        Directive("unplug", "weld"),
        Command("press", "one \\\n    two"),
        Command("weld", "three  # exits with 3", 3, Output("done\n")),
    ]


def test_output_in_a_console_block_is_rejected():
    with pytest.raises(ValueError, match="nothing compares"):
        parse("```console\n$ date\ntoday\n```\n")


@pytest.mark.parametrize(
    "shown,is_match",
    [("a b", True), ("a b\n…\nc: …", True), ("a", False), ("c: 1\na b", False), ("c: …2", False), ("a b\na b", False)],
)
def test_lines_match_whole_and_in_order(shown, is_match):
    assert (Output(shown).mismatch("a   b\nother\nc: 1\n") is None) == is_match


@pytest.mark.parametrize("rows,is_match", [("1s ok\n0s late", True), ("1s late\n0s ok", True), ("1s ok", False)])
def test_rows_that_are_sorted_by_age_match_in_any_order(rows, is_match):
    assert (Output("AGE KIND\n… ok\n… late").mismatch(f"AGE KIND\n{rows}\n") is None) == is_match


@pytest.mark.parametrize("shown", ['{"a": 0.123}', '{"b": [{"c": "y…"}, "…"]}', '{"a": "…"}', '{"b": [{}, {}]}'])
def test_json_may_be_shown_in_part(shown):
    assert Output(shown, is_json=True).mismatch('{"a": 0.12345, "b": [{"c": "x"}, {"c": "yz"}]}') is None


@pytest.mark.parametrize("shown", ['{"a": 0.125}', '{"a": 0.2}', '{"b": [{"c": "z"}, "…"]}', '{"d": "…"}', '{"b": [{}]}'])
def test_other_json_does_not_match(shown):
    assert Output(shown, is_json=True).mismatch('{"a": 0.12345, "b": [{"c": "x"}, {"c": "yz"}]}')
