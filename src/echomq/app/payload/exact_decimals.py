"""Keeps `Decimal` values exact when they come from hand-written JSON.

EchoMQ sends decimals as strings, but a person writes them as JSON numbers, which lose digits if parsed as floats.
"""

from __future__ import annotations

import json
from collections.abc import Set
from contextlib import suppress
from decimal import Decimal
from typing import Any

from echomq.app.payload.argument_types import ArgumentType
from echomq.app.payload.signature import Parameter
from echomq.app.payload.unset_fields import parts_of, without_root
from echomq.helpers.loaded_modules import loaded


def with_all_digits(parameter: Parameter, text: str, value: object) -> object:
    """Parse `text`, the JSON of `value`, again so that its decimals do not lose digits by passing through a float."""
    if not (parameter.may_hold_models or isinstance(parameter.adapted, ArgumentType)):
        return value if parameter.parse is None else parameter.parse(text.encode())
    # Pydantic and stand-ins keep a decimal's digits only if they come as a string.
    plain, digits = json.loads(text), json.loads(text, parse_float=str)
    return parameter.decode(_decimals_as_text(value, plain, digits))


def _decimals_as_text(value: object, plain: Any, digits: Any) -> object:
    """Return the parsed JSON `plain`, with each number that represents a `Decimal` replaced by its original text.

    `value` is the typed value, which shows where the decimals are. `digits` is the same JSON, parsed with its floats
    kept as text.
    """
    if isinstance(value := without_root(value), Decimal):
        return digits
    if issubclass(type(value), Set) and not loaded("pydantic"):
        return plain  # `parts_of` needs pydantic to order the members
    for key, part in parts_of(value):
        # Skip a part that is not in the JSON: it is a default value, or a validator changed the shape.
        with suppress(LookupError, TypeError):
            plain[key] = _decimals_as_text(part, plain[key], digits[key])
    return plain
