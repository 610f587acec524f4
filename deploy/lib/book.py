"""Builds the manual in target/book, and fails if a link is broken or a page is not in the table of contents.

    book.py MDBOOK

The pages link to files outside docs/, but mdBook reads only one directory. So the pages and the files that they link
to are first copied into one, with the layout of the repository. Links to other sites are not checked.
"""

import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit

PROJECT = Path(__file__).resolve().parents[2]
DOCS = PROJECT / "docs"
SUMMARY = DOCS / "SUMMARY.md"
BOOK = PROJECT / "target/book"
# The path in a Markdown link to a local file, without the anchor.
LINK = re.compile(r"(?<=\]\()[^\s:#)]+(?=[#)])")
# Other files get the suffix .txt, so that a browser shows them instead of downloading them.
SHOWN_BY_BROWSERS = {".json", ".png", ".svg"}


def write_source(original: Path, content: bytes) -> None:
    path = BOOK / "src" / original.relative_to(PROJECT)
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(content)


def copy_page(page: Path) -> None:
    """Copies a page, and the images and example files that it links to."""

    def copy_target(link: re.Match[str]) -> str:
        target = (page.parent / link[0]).resolve()
        if target.suffix == ".md" or not target.is_file():
            return link[0]
        suffix = "" if target.suffix in SHOWN_BY_BROWSERS else ".txt"
        write_source(target.with_name(target.name + suffix), target.read_bytes())
        return link[0] + suffix

    write_source(page, LINK.sub(copy_target, page.read_text("utf-8")).encode())


def copy_sources() -> set[Path]:
    """Fills target/book, and returns the pages that the table of contents lists."""
    shutil.rmtree(BOOK, ignore_errors=True)
    shutil.copytree(DOCS / "book", BOOK)
    summary = SUMMARY.read_text("utf-8")
    pages = {link: (DOCS / link).resolve() for link in LINK.findall(summary)}
    for link, page in pages.items():
        if not page.is_file():
            sys.exit(f"docs/SUMMARY.md: no such page: {link}")
        copy_page(page)
    summary = LINK.sub(lambda link: str(pages[link[0]].relative_to(PROJECT)), summary)
    write_source(PROJECT / SUMMARY.name, summary.encode())
    return set(pages.values())


class RenderedPage(HTMLParser):
    """The anchors and the links of an HTML file."""

    def __init__(self, path: Path) -> None:
        super().__init__()
        self.anchors: set[str] = set()
        self.links: set[str] = set()
        self.feed(path.read_text("utf-8"))

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        for name, value in attrs:
            if value and name == "id":
                self.anchors.add(value)
            elif value and (tag, name) in {("a", "href"), ("img", "src")}:
                self.links.add(value)


def broken_links(html: Path) -> Iterator[str]:
    pages = {path: RenderedPage(path) for path in sorted(html.rglob("*.html"))}
    for path, page in pages.items():
        for link in sorted(page.links):
            url = urlsplit(link)
            if url.scheme:
                continue
            target = (path.parent / unquote(url.path)).resolve() if url.path else path
            anchors = pages[target].anchors if target in pages else set()
            if not (target.is_file() and target.is_relative_to(html)):
                yield f"{path.relative_to(html)}: the book has no such file: {link}"
            elif url.fragment and unquote(url.fragment) not in anchors:
                yield f"{path.relative_to(html)}: no such anchor: {link}"


def main(mdbook: str) -> None:
    listed = copy_sources()
    if subprocess.run([mdbook, "build", BOOK], check=False).returncode != 0:
        sys.exit("mdBook could not build the manual")
    unlisted = set(DOCS.rglob("*.md")) - listed - {SUMMARY}
    problems = [f"{page.relative_to(PROJECT)}: not in docs/SUMMARY.md" for page in sorted(unlisted)]
    problems.extend(broken_links((BOOK / "html").resolve()))
    if problems:
        sys.exit("\n".join(problems))
    print(f"{len(listed)} pages, no broken link")


if __name__ == "__main__":
    main(sys.argv[1])
