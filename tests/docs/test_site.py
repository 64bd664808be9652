"""Rules for the pages of the documentation site. `.ci/run` builds the site in strict mode."""

import re
import runpy
from pathlib import Path

import pytest
from markdown_it import MarkdownIt

from tests.docs.pages import ROOT, parse_blocks
from tests.docs.test_tutorial import free_base, reader

DOCS = ROOT / "docs"
PAGES = sorted(DOCS.rglob("*.md"))
USER_PAGES = [page for page in PAGES if DOCS / "internals" not in page.parents]
# Users run or copy these files, so user pages may name them.
USER_FILES = {
    "healthcheck.py",
    "locustfile.py",
    "settings.py",
    *(path.name for path in (DOCS / "examples").iterdir()),
}
SOURCE_PATH = re.compile(r"[\w/]+\.py\b|\btests/[\w/]*|`(?:dynakv|core|node|storage|sim)/[\w/]*`")
INVARIANT = re.compile(r"\b[LK]\d\d?\b")


def name_of(page: Path) -> str:
    return str(page.relative_to(DOCS))


@pytest.mark.parametrize("page", USER_PAGES, ids=name_of)
def test_a_user_page_names_no_source_file_and_no_invariant(page: Path) -> None:
    text = re.sub(r"<!--.*?-->", "", page.read_text(), flags=re.S)
    paths = [path for path in SOURCE_PATH.findall(text) if Path(path).name not in USER_FILES]
    assert not paths + INVARIANT.findall(text)


def test_no_page_loads_anything_from_another_host() -> None:
    # The theme would fetch the program that draws Mermaid diagrams from a CDN.
    remote = re.compile(r"```mermaid|!\[[^\]]*\]\(https?:|<(?:script|img|iframe)\b")
    assert not [name_of(page) for page in PAGES if remote.search(page.read_text())]


@pytest.mark.slow
def test_the_site_shows_the_same_lists_and_code_blocks_as_commonmark() -> None:
    markdown = pytest.importorskip("markdown", reason="the extra `docs` is not installed")
    convert_lists = runpy.run_path(str(DOCS / "hooks/commonmark_lists.py"))["on_page_markdown"]
    extensions = ["tables", "pymdownx.superfences"]
    for page in [*PAGES, *ROOT.glob("*.md")]:
        text = page.read_text()
        expected = MarkdownIt().enable("table").render(text)
        shown = markdown.markdown(convert_lists(text), extensions=extensions)
        for tag in ("<li>", "<pre", "<tr>"):
            assert shown.count(tag) == expected.count(tag), f"{page.name}: {tag}"


def test_the_troubleshooting_page_quotes_messages_that_exist() -> None:
    source = "".join(path.read_text() for path in (ROOT / "dynakv").rglob("*.py"))
    source = re.sub(r'"\n\s*f?"', "", source)  # Join the parts of long string literals.
    page = (DOCS / "operations/troubleshooting.md").read_text()
    symptoms = re.findall(r"^\| `([a-z_][A-Za-z_ ,]+)` \|", page, re.M)
    assert len(symptoms) > 10
    assert not [symptom for symptom in symptoms if symptom not in source]


@pytest.mark.nightly
def test_the_capacity_page_measures_the_size_of_a_key() -> None:
    (block,) = parse_blocks((DOCS / "operations/capacity.md").read_text())
    with reader(free_base(), demo_runs=False) as page:
        page.run(block)
