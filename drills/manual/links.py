#!/usr/bin/env python3
"""Checks the references to the manual in every tracked file.

Usage: links.py [REPOSITORY]

In Markdown, each relative link must lead to a tracked file or directory, and its anchor to a
heading or an `<a id="…">`. In other files, so must each path of a page below `docs/` or beside
the code, with its anchor or with the heading that is quoted before it.
Each page must be reachable from the index of the manual.
Each table must have a delimiter row, and the same number of cells in every row.
External URLs are not checked. The exit code is 1 if anything is broken.
"""

import posixpath
import re
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import unquote

INDEX = "docs/README.md"
# This file is the start of a generated page, so its links are relative to that page.
INCLUDED_IN = {"engine/config/src/reference_intro.md": "docs/reference/configuration.md"}

FENCED = re.compile(r"^ *(`{3,}).*?^ *\1 *$", re.MULTILINE | re.DOTALL)
CODE = re.compile(r"`[^`\n]+`")
HEADING = re.compile(r"^#{1,6} +(.+)$", re.MULTILINE)
HTML_ANCHOR = re.compile(r'<a id="([^"]+)">')
LINK = re.compile(r"\]\(([^)\s]+)[^)]*\)|^ *\[[^\]]+\]: +(\S+)", re.MULTILINE)
TABLE = re.compile(r"(?:^ *\|.*\n?)+", re.MULTILINE)
DELIMITER = re.compile(r"\|(?: *:?-+:? *\|)+")
# A bar ends a cell even inside code, unless it is escaped.
BAR = re.compile(r"(?<!\\)\|")
URL = re.compile(r"[a-z][a-z0-9+.-]*:")
# The gap between the words can hold the line break of a comment or a string.
MENTION = re.compile(
    r'(?:\\?"(?P<heading>[^"\\\n]+)\\?" in[\s\\/!#`]+)?'
    r"(?:(?<![\w/.-])|(?<=\.\./))"
    r"(?P<path>(?:docs/[\w/.-]+|(?:bench|drills|wal)/[\w-]+|engine/(?:formats|delivery/README))\.md)"
    r"(?:#(?P<anchor>[\w-]+))?"
)


@dataclass(frozen=True)
class Reference:
    """A reference on a line of a file. The path is relative to the repository."""

    line: int
    path: str
    anchor: str


def blank(match: re.Match[str]) -> str:
    """Removes a match but keeps its line breaks, so that line numbers stay correct."""
    return "\n" * match[0].count("\n")


def slug(heading: str) -> str:
    """The anchor that GitHub gives a heading."""
    text = re.sub(r"\]\([^)]*\)", "", heading.strip().lower())
    return re.sub(r"[^\w -]", "", text).replace(" ", "-")


def anchors(markdown: str) -> set[str]:
    """All anchors of a page. A repeated heading gets the suffixes -1, -2 and so on."""
    prose = FENCED.sub(blank, markdown)
    counts = Counter(slug(heading) for heading in HEADING.findall(prose))
    headings = {f"{name}-{n}" if n else name for name, count in counts.items() for n in range(count)}
    return headings | set(HTML_ANCHOR.findall(CODE.sub(blank, prose)))


def links(page: str, markdown: str) -> Iterator[Reference]:
    """The relative links of a page, outside code."""
    page = INCLUDED_IN.get(page, page)
    prose = CODE.sub(blank, FENCED.sub(blank, markdown))
    for match in LINK.finditer(prose):
        target = match[1] or match[2]
        if not URL.match(target):
            path, _, anchor = unquote(target).partition("#")
            path = posixpath.normpath(posixpath.join(posixpath.dirname(page), path)) if path else page
            yield Reference(prose.count("\n", 0, match.start()) + 1, path, anchor)


def mentions(text: str) -> Iterator[Reference]:
    """The pages that a message, comment or alert rule names."""
    for match in MENTION.finditer(text):
        line = text.count("\n", 0, match.start("path")) + 1
        yield Reference(line, match["path"], match["anchor"] or slug(match["heading"] or ""))


def broken_rows(markdown: str) -> Iterator[int]:
    """The lines that would not be shown as the intended row of a table."""
    prose = FENCED.sub(blank, markdown)
    for table in TABLE.finditer(prose):
        first = prose.count("\n", 0, table.start()) + 1
        rows = [row.strip() for row in table[0].splitlines()]
        if len(rows) < 2 or not DELIMITER.fullmatch(rows[1]):
            yield first
            continue
        for line, row in enumerate(rows, first):
            if len(BAR.findall(row)) != rows[1].count("|") or not row.endswith("|"):
                yield line
        # Text directly below a table becomes a row.
        if re.match(r" *[^\s<#]", prose[table.end() :]):
            yield first + len(rows)


def problems(files: dict[str, str]) -> Iterator[str]:
    """Describes each broken reference, broken table and unreachable page, given the text of all files."""
    pages = {name: anchors(text) for name, text in files.items() if name.endswith(".md")}
    paths = set(files) | {str(parent) for name in files for parent in Path(name).parents}
    for name, text in files.items():
        for ref in links(name, text) if name in pages else mentions(text):
            if ref.path not in paths:
                yield f"{name}:{ref.line}: {ref.path} does not exist"
            elif ref.anchor and ref.path in pages and ref.anchor not in pages[ref.path]:
                yield f"{name}:{ref.line}: {ref.path} has no heading #{ref.anchor}"

    for name in pages:
        yield from (f"{name}:{line}: the table is broken" for line in broken_rows(files[name]))

    manual = {name for name in pages if name.startswith("docs/")}
    unvisited = [INDEX]
    while unvisited:
        if (page := unvisited.pop()) in manual:
            manual.remove(page)
            unvisited.extend(link.path for link in links(page, files[page]))
    for page in sorted(manual):
        yield f"{page}: no link leads here from {INDEX}"


def main() -> int:
    root = Path(sys.argv[1]) if len(sys.argv) > 1 else Path(__file__).resolve().parents[2]
    tracked = subprocess.check_output(["git", "ls-files", "-z"], cwd=root, text=True).split("\0")
    files = {name: (root / name).read_text("utf-8", "replace") for name in tracked if (root / name).is_file()}
    found = list(problems(files))
    for problem in found:
        print(problem)
    print(f"{len(found)} problems in {len(files)} files")
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
