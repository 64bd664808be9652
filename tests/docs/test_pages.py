"""Tests of the page parser and the output matcher in `pages.py`."""

import pytest

from tests.docs.pages import blocks_of, fits, shifted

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
    one, two, _, three = blocks_of(PAGE)
    assert (one.text, one.prints, one.line) == ("one\n", "1\n", 4)
    assert two.prints is None
    assert (three.word, three.prints) == ("python", None)


def test_the_language_and_a_not_run_comment_decide_if_a_block_runs() -> None:
    assert [block.runs for block in blocks_of(PAGE)] == [True, False, False, True]


def test_a_block_records_the_heading_above_it() -> None:
    assert [block.section for block in blocks_of(PAGE)] == ["Page", "Part", "Part", "Part"]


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
        blocks_of(page)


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
    assert fits(printed, expected)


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
    assert not fits(printed, expected)


def test_only_the_default_ports_of_the_demo_are_shifted() -> None:
    page = "127.0.0.1:50051,127.0.0.1:50153 demo 50050, port 6401, 150051 and 50061"
    moved = "127.0.0.1:20001,127.0.0.1:20103 demo 20000, port 6401, 150051 and 50061"
    assert shifted(page, 20_000) == moved
