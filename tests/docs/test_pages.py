"""Tests of the page parser and the output matcher in `pages.py`."""

import textwrap

import pytest

from tests.docs.pages import matches, parse_blocks, shift_ports

PAGE = """\
# Page

```sh
one
```

Some words.

```text
1
```

## Part

<!-- not run: it never ends -->
```sh
two
```

```toml
a = 1
```

```python
three
```
"""


def test_a_text_block_is_the_expected_output_of_the_previous_block() -> None:
    one, two, _, three = parse_blocks(PAGE)
    assert (one.text, one.expected_output, one.line) == ("one\n", "1\n", 4)
    assert two.expected_output is None
    assert (three.language, three.expected_output) == ("python", None)


def test_the_language_and_a_not_run_comment_decide_if_a_block_runs() -> None:
    assert [block.runs for block in parse_blocks(PAGE)] == [True, False, False, True]


def test_a_block_in_a_list_item_loses_its_indentation() -> None:
    item = f"1. Step\n\n{textwrap.indent(PAGE, '   ')}"
    assert [(b.text, b.runs, b.expected_output) for b in parse_blocks(item)] == [
        (b.text, b.runs, b.expected_output) for b in parse_blocks(PAGE)
    ]


def test_a_block_records_the_heading_above_it() -> None:
    assert [block.section for block in parse_blocks(PAGE)] == ["Page", "Part", "Part", "Part"]


@pytest.mark.parametrize(
    "page",
    [
        "```text\nof nothing\n```\n",
        "```sh\na\n```\n```text\n1\n```\n```text\n2\n```\n",
        "```sh\na\n",
    ],
)
def test_a_malformed_page_is_an_error(page: str) -> None:
    with pytest.raises(AssertionError):
        parse_blocks(page)


@pytest.mark.parametrize(
    ("printed", "expected"),
    [
        ("OK 2026@1\n", "OK ...\n"),
        ("a 1 b 2 c\n", "a ... b ... c"),
        ("a      1\nb\n", "a 1  \nb\n\n"),
        ("a\n1\n2\nb\n", "a\n...\nb\n"),
        ("a\nb\n", "a\n...\nb\n"),
        ("", ""),
    ],
)
def test_dots_match_any_text_and_extra_spaces_are_ignored(printed: str, expected: str) -> None:
    assert matches(printed, expected)


@pytest.mark.parametrize(
    ("printed", "expected"),
    [
        ("OK 1\nOK 2\n", "OK ...\n"),
        ("a\nc\n", "a\n...\nb\n"),
        ("ab\n", "a b\n"),
        ("axc\n", "a.c\n"),
        ("a\n", ""),
        ("", "a\n"),
        ("a\n\nb\n", "a\nb\n"),
    ],
)
def test_different_output_does_not_match(printed: str, expected: str) -> None:
    assert not matches(printed, expected)


def test_only_the_default_ports_of_the_demo_are_shifted() -> None:
    page = "127.0.0.1:50051,127.0.0.1:50153 demo 50050, port 6401, 150051 and 50061"
    moved = "127.0.0.1:20001,127.0.0.1:20103 demo 20000, port 6401, 150051 and 50061"
    assert shift_ports(page, 20_000) == moved


def test_redis_ports_are_shifted_in_addresses_and_options() -> None:
    assert shift_ports("127.0.0.1:6402 -p 6401", 20_000) == "127.0.0.1:20052 -p 20051"


@pytest.mark.parametrize(("program", "runs"), [("sh", True), ("no-such-program", False)])
def test_a_block_that_needs_a_program_runs_only_if_it_is_installed(
    program: str, runs: bool
) -> None:
    (block,) = parse_blocks(f"<!-- needs: {program} -->\n```sh\na\n```\n")
    assert block.runs is runs
