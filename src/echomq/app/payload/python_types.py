"""Names the Python type of a value that does not fit its annotation.

A value is checked by decoding its JSON, so the decoder's message has only the JSON type: `str` for a UUID.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Set
from contextlib import suppress
from typing import Any, Final, cast

import msgspec

from echomq.app.payload.json_values import encode_value
from echomq.app.payload.unset_fields import parts_of, without_root

_MESSAGE: Final = re.compile(
    r"(?P<what>[^\n]*?)(?:, got `(?P<got>\w+)`)?(?P<where> - at (?P<key>`key` in )?`\$(?P<path>[^`]*)`)?"
)
_JSON_TYPES: Final[dict[type, str]] = {dict: "object", list: "array", type(None): "null"}


def with_python_type(why: str, value: object) -> str:
    """Rewrite msgspec's message about `value` to name the Python type of the offending part, if that is clear."""
    with suppress(Exception):  # a value's own hooks may raise anything
        if (message := _MESSAGE.fullmatch(why)) is None:
            return why
        parts: Iterator[object] = _parts_at(value, message["path"] or "")
        if message["key"]:
            parts = (key for mapping in parts for key in cast("Mapping[object, object]", mapping))
        elif message["got"]:  # the decoder has stopped at the first part of this JSON type
            parts = iter([next(part for part in parts if _json_type(part) == message["got"])])
        (kind,) = {type(part) for part in parts}
        return f"{message['what']}, got `{kind.__name__}`{message['where'] or ''}"
    return why


def _parts_at(value: Any, path: str) -> Iterator[object]:
    """Yield the parts of `value` that match a path such as `.rows[0]`. The step `[...]` is any key of a dict."""
    if not path:
        yield value
        return
    value = without_root(value)
    kind: Any = value.__class__
    any_key = ("[...]",) if issubclass(kind, Mapping) else ()
    for key, item in enumerate[object](value) if issubclass(kind, Set) else parts_of(value):
        for step in (f"[{key}]", f".{key}", *any_key):
            if path.startswith(step):
                yield from _parts_at(item, path.removeprefix(step))


def _json_type(value: object) -> str:
    decoded: object = msgspec.json.decode(encode_value(value))
    return _JSON_TYPES.get(type(decoded), type(decoded).__name__)
