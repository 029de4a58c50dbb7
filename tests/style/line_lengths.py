"""Checks that lines have at most 120 columns in Rust, Protobuf, shell, the justfile and the prose of Markdown.

Usage: python3 tests/style/line_lengths.py

rustfmt does not wrap comments, strings and most macros, so it does not enforce its own limit. ruff checks Python.

These lines are exempt:
- all lines of generated code, and of a page that says "do not edit" in its first lines;
- in Markdown: tables, fenced code blocks, headings and HTML comments;
- in Rust: tables in doc comments, and lines that begin or end within a raw string;
- in Markdown and in comments: a line with nothing but one link or URL.
"""

import re
import subprocess
import sys
from pathlib import Path

LIMIT = 120
ROOT = Path(__file__).resolve().parents[2]
GENERATED_CODE = "crates/proto/src/generated/"
GENERATED_PAGE = re.compile(r"do\s+not\s+edit", re.IGNORECASE)

ONE_LINK = re.compile(r"\s*((//[/!]?|[#>*-]|\d+\.) +)*\S*(\[[^\]]*\]\(\S+\)|\]: \S+|https?://)\S*")
FENCE = re.compile(r"[\s>]*(?:(?:[*-]|\d+\.) +)?(`{3,}(?=[^`]*$)|~{3,})(.*)")
TABLE_OR_HEADING = re.compile(r"[\s>]*(\||#{1,6} )")
DOC_TABLE = re.compile(r"\s*//[/!]\s*\|")
# Comments, other strings and characters are matched too, because they can contain `r"`.
RUST_TOKEN = re.compile(
    r"""(?P<comment>//[^\n]*)
      | (?P<raw>\b[bc]?r(?P<hashes>\#*)".*?"(?P=hashes))
      | (?P<string>"(?:\\.|[^"\\])*")
      | '(?:\\.|[^'\\])'""",
    re.VERBOSE | re.DOTALL,
)


def exempt_in_markdown(text):
    """Yields the indexes of the exempt lines."""
    lines = text.split("\n")
    is_generated = GENERATED_PAGE.search("\n".join(lines[:12]))
    open_fence, in_comment = None, False
    for index, line in enumerate(lines):
        fence = FENCE.match(line)
        if open_fence:
            if fence and fence[1].startswith(open_fence) and not fence[2].strip():
                open_fence = None
        elif in_comment or line.lstrip().startswith("<!--"):
            in_comment = "-->" not in line
        elif fence:
            open_fence = fence[1]
        elif not is_generated and not TABLE_OR_HEADING.match(line):
            continue
        yield index


def exempt_in_rust(text):
    """Yields the indexes of the exempt lines."""
    yield from (index for index, line in enumerate(text.split("\n")) if DOC_TABLE.match(line))
    for token in RUST_TOKEN.finditer(text):
        if token["raw"] and "\n" in token["raw"]:
            first = text.count("\n", 0, token.start())
            yield from range(first, first + token["raw"].count("\n") + 1)


def long_lines(name, text):
    """Returns the number and the text of each line that is too long."""
    lines = [(index, line) for index, line in enumerate(text.split("\n")) if len(line) > LIMIT]
    find_exempt = {".md": exempt_in_markdown, ".rs": exempt_in_rust}.get(Path(name).suffix)
    exempt = set(find_exempt(text)) if lines and find_exempt else ()
    return [(index + 1, line) for index, line in lines if index not in exempt and not ONE_LINK.fullmatch(line)]


def checked_files():
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard", "--"]
    patterns = ["*.rs", "*.proto", "*.sh", "*.md", ".ci", "justfile", f":^{GENERATED_CODE}"]
    names = subprocess.check_output(command + patterns, cwd=ROOT, text=True).split("\0")
    return [name for name in names if (ROOT / name).is_file()]


def main():
    errors = [
        f"error: {name}:{number}: the line has {len(line)} columns, and the limit is {LIMIT}"
        for name in checked_files()
        for number, line in long_lines(name, (ROOT / name).read_text(encoding="utf-8"))
    ]
    if errors:
        sys.exit("\n".join(errors))


if __name__ == "__main__":
    main()
