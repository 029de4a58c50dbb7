#!/usr/bin/env python3
"""Checks the references to and between the documents. Takes no arguments, and needs no network.

- Each relative link of a Markdown file leads to a file that exists, and its anchor to a heading of that file.
- A page of the book links only to files of the book, because the built site has no others.
- Each page of the book is in SUMMARY.md.
- Each page that any file names by its path from the root exists, and so does each source file that a document names so.
"""

import re
import subprocess
import sys
from collections import Counter
from functools import cache
from pathlib import Path
from urllib.parse import unquote

ROOT = Path(__file__).resolve().parents[2]
BOOK = ROOT / "docs"
SUMMARY = BOOK / "SUMMARY.md"
CODE_BLOCK = re.compile(r"^ *```.*?^ *```$", re.MULTILINE | re.DOTALL)
CODE_SPAN = re.compile(r"`[^`\n]*`")
HEADING = re.compile(r"^#{1,6} +(.+)$", re.MULTILINE)
# The two ways to write a link: `[text](target)`, and `[label]: target` on a line of its own.
LINK = re.compile(r"\]\(([^)\s]+)[^)]*\)|^\[[^\]^]+\]: +(\S+)", re.MULTILINE)
URL = re.compile(r"[a-z][a-z0-9+.-]*:")
PAGE_PATH = re.compile(r"(?<![\w/.-])(?:\.\./)*(docs/[\w/.-]+\.md(?:#[\w-]+)?)")
SOURCE_PATH = re.compile(r"`((?:crates|deploy|fuzz|proto|tests)/[\w/.-]*)`")


def repository_files():
    """Returns the files that git tracks or would add."""
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    names = subprocess.run(command, cwd=ROOT, check=True, capture_output=True, text=True).stdout.split("\0")
    return sorted({ROOT / name for name in names if (ROOT / name).is_file()})


def without(pattern, text):
    """Removes the matches of a pattern, and keeps the line numbers."""
    return pattern.sub(lambda match: "\n" * match[0].count("\n"), text)


@cache
def anchors(page):
    """Returns the anchors that git hosts and mdBook give the headings of a page: `#a-brokers-disk` for "A broker's
    disk".
    """
    seen, found = Counter(), set()
    for heading in HEADING.findall(without(CODE_BLOCK, page.read_text())):
        title = re.sub(r"\]\([^)]*\)", "", heading).strip().lower()
        anchor = re.sub(r"[^\w -]", "", title).replace(" ", "-")
        found.add(f"{anchor}-{seen[anchor]}" if seen[anchor] else anchor)
        seen[anchor] += 1
    return found


def resolve(source, target):
    """Returns the file and the anchor to which a link in the file `source` leads."""
    path, _, anchor = unquote(target).partition("#")
    return (source.parent / path).resolve() if path else source, anchor


def links(page):
    """Yields the line number and the target of each relative link of a page."""
    text = without(CODE_SPAN, without(CODE_BLOCK, page.read_text()))
    for line, target in matches(LINK, text):
        if not URL.match(target):
            yield line, target


def matches(pattern, text):
    for match in pattern.finditer(text):
        yield text.count("\n", 0, match.start()) + 1, match[match.lastindex]


def check_target(path, anchor):
    """Returns what is wrong with the target of a reference, or None."""
    if not path.exists():
        return "does not exist"
    if anchor and path.suffix == ".md" and anchor not in anchors(path):
        return "names a heading that does not exist"
    return None


def check_file(file):
    """Yields the line number, the target and the problem (or None) of each reference in a file."""
    text = file.read_text(errors="replace")
    for line, target in matches(PAGE_PATH, text):
        yield line, target, check_target(*resolve(ROOT / "README.md", target))
    if file.suffix != ".md":
        return
    for line, target in matches(SOURCE_PATH, text):
        yield line, target, check_target(ROOT / target, "")
    for line, target in links(file):
        path, anchor = resolve(file, target)
        if file.is_relative_to(BOOK) and not (path.is_relative_to(BOOK) and not path.is_dir()):
            yield line, target, "is not a file of the book: name its path in backticks instead of linking to it"
        else:
            yield line, target, check_target(path, anchor)


def main():
    files = repository_files()
    references = [(file.relative_to(ROOT), *reference) for file in files for reference in check_file(file)]
    problems = {f"{file}:{line}: {target} {problem}" for file, line, target, problem in references if problem}
    listed = {resolve(SUMMARY, target)[0] for _, target in links(SUMMARY)} | {SUMMARY}
    pages = [file for file in files if file.is_relative_to(BOOK) and file.suffix == ".md"]
    problems |= {
        f"{page.relative_to(ROOT)}: is not in {SUMMARY.relative_to(ROOT)}" for page in pages if page not in listed
    }
    if problems:
        sys.exit("\n".join(sorted(problems)))
    print(f"{len(references)} references checked")


main()
