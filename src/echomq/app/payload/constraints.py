"""Checks the pydantic constraints in an annotation, as in `PositiveInt`, when a value is sent.

msgspec checks its own `Meta`, and a model checks its own fields. Workers don't check, so that a job which was sent
before its constraint was added still runs.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from types import GenericAlias
from typing import Any, Final, get_args

from echomq.app.payload.type_parts import alias_target, field_types, origin_of

_PACKAGES: Final = ("pydantic", "annotated_types")
_BROKEN: Final = (
    "_than",
    "_than_equal",
    "too_short",
    "too_long",
    "multiple_of",
    "finite_number",
    "string_pattern_mismatch",
    "string_not_ascii",
    "_digits",
    "decimal_max_places",
    "uuid_version",
    "timezone_aware",
    "timezone_naive",
    "_failed",
)
"""How the types of pydantic's errors for a broken constraint end.

Other errors don't count, since a validator that parses text may reject the value that it has made.
"""


def constraint_check(annotation: Any) -> Callable[[object], str | None] | None:
    """Return a function that names the constraint which a value breaks, or None if there is nothing to check."""
    with suppress(Exception):  # pydantic is not installed, or cannot read this annotation
        if any(type(piece).__module__.partition(".")[0] in _PACKAGES for piece in _pieces(annotation, [])):
            from pydantic import TypeAdapter  # lazy: it is optional

            # Pydantic takes no `config` for a dataclass, but does for a tuple of it.
            config: Any = {"arbitrary_types_allowed": True, "revalidate_instances": "always"}
            in_tuple: Any = GenericAlias(tuple, annotation)
            return partial(_why_broken, TypeAdapter[Any](in_tuple, config=config).validate_python)
    return None


def _pieces(annotation: Any, opened: list[object]) -> Iterator[object]:
    """Yield what an annotation has at any depth outside a model, except classes. That includes `Annotated` metadata."""
    inner = [*get_args(annotation)]
    if not any(origin_of(annotation) is known for known in opened):  # a type may refer to itself
        opened.append(origin_of(annotation))
        inner += (alias_target(annotation), *field_types(annotation).values())
    for piece in inner:
        if not isinstance(piece, type):
            yield piece
        yield from _pieces(piece, opened)


def _why_broken(validate: Callable[[object], object], value: object) -> str | None:
    from pydantic import ValidationError  # lazy: it is optional

    with suppress(Exception):  # a validator may raise anything
        try:
            validate((value,))
        except ValidationError as error:
            for found in error.errors():
                if found["type"].endswith(_BROKEN):
                    path = ".".join(map(str, found["loc"][1:]))
                    return f"at {path}: {found['msg']}" if path else found["msg"]
    return None
