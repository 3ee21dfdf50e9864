"""Generates the reference of the environment variables from the docstrings of the constants that name them."""

from __future__ import annotations

import ast
import inspect
from collections.abc import Iterator
from itertools import pairwise

from docsite import ROOT

PAGE = ROOT / "docs" / "reference" / "variables.md"

_START = """<!-- `make docs` writes this page from the docstrings of the constants that name the variables. -->

# Environment variables

None of these has to be set. An argument in your code, or a flag on the command line, wins over a variable.
"""


def page() -> str:
    """Return the page, in Markdown."""
    return _START + "".join(f"\n## `{name}`\n\n{text}\n" for name, text in sorted(described()))


def described() -> Iterator[tuple[str, str]]:
    """Yield each variable that a module names in a constant with a docstring, and that docstring."""
    for path in (ROOT / "src").rglob("*.py"):
        source = path.read_text(encoding="utf-8")
        for pair in pairwise(ast.parse(source).body if '"ECHOMQ_' in source else []):
            match pair:
                case (
                    ast.Assign(value=ast.Constant(str(name))) | ast.AnnAssign(value=ast.Constant(str(name))),
                    ast.Expr(ast.Constant(str(text))),
                ) if name.startswith("ECHOMQ_"):
                    yield name, inspect.cleandoc(text)
                case _:
                    pass
