"""An MkDocs hook that publishes the files outside `docs/` to which pages link.

Pages use ordinary relative links such as `../../deploy/dynakv.toml`, which work in a clone. The
hook copies each linked file into the site and rewrites the link, so that the site is complete
without the repository. A link to a missing file still fails the strict build. A link whose
text is the file name of a page gets the title of that page instead.
"""

import posixpath
import re
from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files
from mkdocs.structure.pages import Page

ROOT = Path(__file__).resolve().parents[2]
# The pages outside `docs/`, with their paths in the site.
PAGES = {
    "CHANGELOG.md": "reference/changelog.md",
    "CONTRIBUTING.md": "internals/contributing.md",
    "SECURITY.md": "operations/vulnerabilities.md",
}
SOURCES = {page: source for source, page in PAGES.items()}
RELATIVE_LINK = re.compile(r"(?<=\]\()(?![a-z]+:)[^)#\s]+")
LINK_BY_FILE_NAME = re.compile(r"\[[\w/-]+\.md\](?=\((?P<link>[^)#\s]+))")
TITLE = re.compile(r"^# (.+)", re.MULTILINE)


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Add the pages and the linked files that are outside `docs/`."""

    def publish(path: str) -> None:
        if _site_path(path) not in files.src_uris and (ROOT / path).is_file():
            files.append(File.generated(config, _site_path(path), abs_src_path=str(ROOT / path)))

    for path in PAGES:
        publish(path)
    for page in files.documentation_pages():
        for link in RELATIVE_LINK.findall(page.content_string):
            path = _repository_path(page, link)
            if not path.startswith(("docs/", "../")):
                publish(path)
    return files


def on_page_markdown(markdown: str, page: Page, files: Files, **_: object) -> str:
    """Rewrite each relative link to the place of its target in the site."""

    def rewrite(link: re.Match[str]) -> str:
        target = _site_path(_repository_path(page.file, link[0]))
        if target not in files.src_uris:
            return link[0]
        return posixpath.relpath(target, posixpath.dirname(page.file.src_uri) or ".")

    def use_title(link: re.Match[str]) -> str:
        target = files.get_file_from_path(_site_path(_repository_path(page.file, link["link"])))
        title = target and TITLE.search(target.content_string)
        return f"[{title[1]}]" if title else link[0]

    return RELATIVE_LINK.sub(rewrite, LINK_BY_FILE_NAME.sub(use_title, markdown))


def _repository_path(page: File, link: str) -> str:
    source = SOURCES.get(page.src_uri, f"docs/{page.src_uri}")
    return posixpath.normpath(posixpath.join(posixpath.dirname(source), link))


def _site_path(path: str) -> str:
    if path.startswith("docs/"):
        return path.removeprefix("docs/")
    return PAGES.get(path, f"files/{path}")
