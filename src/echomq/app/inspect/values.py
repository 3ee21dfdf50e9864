"""Converts inspection results to JSON."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import fields, is_dataclass
from datetime import datetime, timedelta
from enum import Enum
from typing import Any, cast

from echomq.times.milliseconds import as_ms


def as_json(info: Any, without: Collection[str] = ()) -> dict[str, object]:
    """Return a result's fields as JSON. Times and spans become milliseconds, and their names get `_ms`."""
    return {
        field.name + ("_ms" if str(field.type).startswith(("datetime", "timedelta")) else ""): _plain(
            getattr(info, field.name)
        )
        for field in fields(info)
        if field.name not in without
    }


def _plain(value: object) -> object:
    if isinstance(value, datetime | timedelta):
        return as_ms(value)
    if isinstance(value, Enum):
        return value.value
    if isinstance(value, tuple):
        return [_plain(item) for item in cast("tuple[object, ...]", value)]
    return as_json(value) if is_dataclass(value) else value
