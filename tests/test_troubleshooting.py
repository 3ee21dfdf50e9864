"""The messages that docs/troubleshooting.md quotes are those of the source, so that a search for one finds the page."""

from __future__ import annotations

import ast
import re
from functools import cache
from pathlib import Path

import pytest

ROOT = Path(__file__).parent.parent
SECTION = (ROOT / "docs" / "troubleshooting.md").read_text(encoding="utf-8").partition("\n## Log messages\n")[2]
QUOTED: list[str] = re.findall(r"\*\*`([^`]+)`\*\*", SECTION)


def texts_of(node: ast.AST) -> list[str]:
    """The strings below `node`, without docstrings. An f-string is one text, with `{}` for each value."""
    match node:
        case ast.Expr(value=ast.Constant()):
            return []
        case ast.Constant(value=str(text)):
            return [text]
        case ast.JoinedStr(values=parts):
            return ["".join(str(part.value) if isinstance(part, ast.Constant) else "{}" for part in parts)]
        case _:
            return [text for child in ast.iter_child_nodes(node) for text in texts_of(child)]


@cache
def sources() -> list[str]:
    return [path.read_text(encoding="utf-8") for path in (ROOT / "src").rglob("*.py")]


@cache
def texts_in(source: str) -> list[str]:
    return texts_of(ast.parse(source))


def is_in_the_source(quote: str) -> bool:
    """Whether one string has all of `quote`, with a placeholder for each `...`."""
    pattern = re.compile(r"(?:\{\}|%[a-z])".join(map(re.escape, quote.split("..."))))
    words = re.findall(r"\w+", quote)
    likely = (source for source in sources() if all(word in source for word in words))  # parsing takes much longer
    return any(pattern.search(text) for source in likely for text in texts_in(source))


def test_every_log_message_entry_starts_with_the_quoted_message() -> None:
    entries = [each for each in SECTION.partition("\n## ")[0].split("\n\n")[1:] if not each.startswith("#")]
    assert len(entries) >= 15
    assert [each for each in entries if not each.startswith("**`")] == []


@pytest.mark.parametrize("quote", QUOTED)
def test_a_quoted_message_is_in_the_source(quote: str) -> None:
    assert is_in_the_source(quote)


@pytest.mark.parametrize(
    "quote", ["waiting for a server: ...", "waiting for ... server", "Whether this is a long wait"]
)
def test_source_search_rejects_misquotes_and_docstrings(quote: str) -> None:
    assert not is_in_the_source(quote)
