"""Reads the docstrings of a class's fields from its source, because Python doesn't keep them."""

from __future__ import annotations

import ast
import inspect
from itertools import pairwise


def field_docstrings(owner: type) -> dict[str, str]:
    """Return the docstring of each field that a class declares itself, and fail if a field has none."""
    definition = ast.parse(inspect.getsource(owner)).body[0]
    assert isinstance(definition, ast.ClassDef)
    docstrings: dict[str, str] = {}
    for pair in pairwise([*definition.body, None]):
        match pair:
            case ast.AnnAssign(target=ast.Name(name)), ast.Expr(ast.Constant(str(text))):
                docstrings[name] = text
            case ast.AnnAssign(target=ast.Name(name)), _:
                raise ValueError(f"{owner.__name__}.{name} needs a docstring")
            case _:
                pass
    return docstrings
