"""Reads and searches the manual's pages, which the wheel includes."""

import posixpath
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Final

from jobrunner.errors import UsageError
from jobrunner.schema import data_dir

CONTENTS: Final = "docs/README.md"
# Besides the pages, the files that they tell the reader to copy. pyproject.toml puts the same ones into the wheel.
PATTERNS: Final = ("docs/README.md", "docs/*/*.md", "docs/reference/*.*", "docs/write-jobs/workers/*.*", "CHANGELOG.md")
FOR_CONTRIBUTORS: Final = ("docs/development/", "docs/example/")
# These would crowd the guides out of the first search results.
HISTORY: Final = ("CHANGELOG.md", "docs/reference/older-upgrades.md", "docs/reference/spec-map.md")
_HEADING_OR_CODE: Final = re.compile(r"^```.*?^```$|^(#+) ([^\n]+)$", re.MULTILINE | re.DOTALL)
_LINK_OR_CODE: Final = re.compile(r"^```.*?^```$|\]\((?!\w+:)([^\s)#]*)(#[^\s)]*)?\)", re.MULTILINE | re.DOTALL)
_LINK_TARGET: Final = re.compile(r"\]\([^\s)]*\)")
_COMMENT: Final = re.compile(r"^<!--.*-->\n+", re.MULTILINE)


@dataclass(frozen=True, slots=True)
class Section:
    """A heading, and the text from there to the next heading."""

    page: str
    level: int
    heading: str
    text: str

    @property
    def anchor(self) -> str:
        return re.sub(r"[^\w\- ]", "", self.heading.lower()).strip().replace(" ", "-")

    @property
    def address(self) -> str:
        return self.page if self.level == 1 else f"{self.page}#{self.anchor}"


@cache
def files() -> dict[str, Path]:
    """Return the files of the manual, by their paths in the repository."""
    root = data_dir("docs").parent
    found = {path.relative_to(root).as_posix(): path for pattern in PATTERNS for path in sorted(root.glob(pattern))}
    return {name: path for name, path in found.items() if not name.startswith(FOR_CONTRIBUTORS)}


def contents() -> str:
    """Return the list of pages, without those that only a checkout has."""
    parts = []
    for section in sections(CONTENTS):
        entries = re.findall(r"^- \[(.+?)\]\((.+?)\)(.*)", section.text, re.MULTILINE)
        if lines := [f"  {page}  {title}{rest}" for title, page, rest in entries if page in files()]:
            parts.append("\n".join([section.heading, *lines]))
    return "\n\n".join(parts)


def is_address(word: str) -> bool:
    """Return whether this is meant as a path in the manual, rather than as a word to search for."""
    return bool(re.search(r"docs/|\.md\b", word)) or f"docs/{word}" in files()


def read(address: str) -> str:
    """Return a file, or one section of a page with its subsections. Raises UsageError."""
    name, _, anchor = address.strip("'\"`()<>.,:;").partition("#")  # a message's punctuation is often pasted too
    page = _find(name)
    if not anchor:
        return _text(page)
    text = "".join(section.text for section in _below(anchor.lower(), sections(page)))
    if not text:
        raise UsageError(f"{page} has no section #{anchor}: `jobrunner docs {page}` prints the whole page")
    return text


def search(words: Sequence[str]) -> list[Section]:
    """Return the sections that have all of the words, the best match first.

    A word matches from its start, so "rate" finds "rates" and "max_rate", but not "migrate".
    """
    starts = [r"(?<![a-z])" * word[0].isalpha() + re.escape(word) for word in " ".join(words).split()]
    wanted = [re.compile(each, re.IGNORECASE) for each in starts]

    def mentions(section: Section) -> int:
        text = _LINK_TARGET.sub("", section.text)
        return min(len(word.findall(text)) for word in wanted)

    def rank(section: Section) -> tuple[bool, int, int]:
        in_title = sum(bool(word.search(f"{section.page} {section.heading}")) for word in wanted)
        return section.page in HISTORY, -in_title, -mentions(section)

    pages = [page for page in files() if page.endswith(".md") and page != CONTENTS]
    return sorted(filter(mentions, (section for page in pages for section in sections(page))), key=rank)


def sections(page: str) -> list[Section]:
    """Split a page at its headings."""
    text = _text(page)
    headings = [match for match in _HEADING_OR_CODE.finditer(text) if match[1]]
    ends = [*(match.start() for match in headings[1:]), len(text)]
    return [
        Section(page, len(match[1]), match[2], text[match.start() : end])
        for match, end in zip(headings, ends, strict=False)  # a file without headings has no sections
    ]


def _find(name: str) -> str:
    """Return the file whose path ends with this name, which may lack `.md`. Raises UsageError."""
    found = [each for each in files() if f"/{each}".endswith((f"/{name}", f"/{name}.md"))]
    if not found:
        raise UsageError(f"the manual has no page {name}: `jobrunner docs` lists the pages")
    if len(found) > 1:
        raise UsageError(f"several pages have the name {name}: use {' or '.join(found)}")
    return found[0]


def _below(anchor: str, of_page: Sequence[Section]) -> Iterator[Section]:
    """Yield each section with this anchor, and its subsections."""
    level = None
    for section in of_page:
        if level is None or section.level <= level:
            level = section.level if section.anchor == anchor else None
        if level is not None:
            yield section


def _text(page: str) -> str:
    """Return a file's text. A page's links become addresses that `read` accepts."""
    text = files()[page].read_text(encoding="utf-8")
    if not page.endswith(".md"):
        return text

    def from_root(link: re.Match[str]) -> str:
        if link[1] is None:
            return link[0]
        target = posixpath.normpath(posixpath.join(posixpath.dirname(page), link[1])) if link[1] else page
        return f"]({target}{link[2] or ''})"

    return _LINK_OR_CODE.sub(from_root, _COMMENT.sub("", text))
