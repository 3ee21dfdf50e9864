"""The values of steps and cursors, some of which are stored with the name of their type (protocol §15).

Users often can't annotate a step's function, because it comes from a library: `uuid.uuid4`, `datetime.now`,
`send.enqueue`.

For how a step's type is found, see `step_types.py`; for the encoding, `app/payload/memo_values.py`.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import lru_cache
from types import UnionType
from typing import Any, Final, TypeVar, Union, cast, get_args, get_origin
from uuid import UUID

from echomq.app.client.client import Client
from echomq.app.client.held_job import HeldJob
from echomq.app.client.job_handle import Job, JobOfFunction
from echomq.app.errors import SerializationError
from echomq.app.jobs.resuming import step_mocks
from echomq.app.payload.adapted_types import uncarried_class
from echomq.app.payload.arrays import names_array
from echomq.app.payload.memo_values import MemoValue
from echomq.app.payload.return_types import members_of
from echomq.app.payload.return_values import unset_bytes
from echomq.app.payload.signature import Parameter
from echomq.protocol.fast_values import Record
from echomq.protocol.verbs.memo import split_type, with_type

_NAMES: Final[dict[type, str]] = {kind: kind.__name__ for kind in (UUID, datetime, date, time, timedelta, Decimal)}
_HANDLE_TYPE_NAME: Final = "Job"
_ENUM_TYPE_NAME: Final = "enum"
"""Marks a value that holds an enum member, and whose annotation could not be evaluated when the step ran."""
_MEMBER_PREFIX: Final = "|"
"""The prefix of a stored type name that identifies a member of a union."""
_TYPES: Final[dict[str, Any]] = {name: kind for kind, name in _NAMES.items()} | {
    _HANDLE_TYPE_NAME: tuple[str, str, str, bool, bool]
}


class NamedType(Record, frozen=True):
    """Framework classes that a step can return, with the functions that convert their values to and from plain JSON."""

    name: str
    classes: tuple[type, ...]
    write: Callable[[Any], object]
    read: Callable[[Any], object]


FRAMEWORK_TYPES: Final[list[NamedType]] = []


class StepValue(MemoValue):
    """A `MemoValue` that also stores the app's job handles, and UUIDs, times and decimals that aren't annotated."""

    def __init__(self, what: str, annotation: Any, mq: Client) -> None:
        super().__init__(what, annotation, mq.codecs, mq.max_payload)
        self._annotation, self._mq = annotation, mq

    def why_never_stored(self) -> str | None:
        """Return the reason why no value of the annotated type can be stored, or None if values can be stored."""
        if self._parameter.convert is None or not _has_no_json_form(self._parameter):
            return None
        kind = get_origin(self._annotation) or self._annotation
        if kind is Job or _framework_type(kind) is not None:
            return None
        shown = self._annotation.__qualname__ if isinstance(self._annotation, type) else self._annotation
        return f"{shown} cannot be made from JSON; use a function that returns an id, a dataclass or None"

    def stored(self, value: object) -> tuple[bytes, Any]:
        kind: type = type(value)
        name = _NAMES.get(kind)
        if kind in (Job, JobOfFunction, HeldJob) and (job := cast("Job[object]", value)).mq is self._mq:
            name, value = _HANDLE_TYPE_NAME, (job.id, job.name, job.queue, job.duplicate, job.keeps_result)
        elif (named := _framework_type(kind)) is not None:
            name, value = named.name, named.write(value)
        elif step_mocks.is_mock(value):
            name, value = step_mocks.TYPE_NAME, None
        elif self._parameter.why_unresolved and _holds_enum(value):
            # The step has had its effect, so record it. A later run restores it only once the type is known.
            return with_type(_ENUM_TYPE_NAME, super().stored(value)[0]), value
        elif name is None or not (self._parameter.convert is None or isinstance(self._annotation, TypeVar)):
            needs_member = self._why_untyped is not None and len(self._members()) > 1
            return self._stored_as_member(value) if needs_member else super().stored(value)
        data = with_type(name, self._form_of(name).stored(value)[0])
        return data, self.restored(data)

    def restored(self, data: bytes, *, may_be_plain: bool = True) -> Any:
        """Decode a value. It may be plain JSON by default, since a user cannot mend a library's annotation."""
        name, rest = split_type(data)
        if name is None or unset_bytes(data):
            return super().restored(data, may_be_plain=may_be_plain)
        if name == _ENUM_TYPE_NAME:
            return super().restored(rest)
        if name == step_mocks.TYPE_NAME:
            return step_mocks.restored_mock(self._annotation)
        if name.startswith(_MEMBER_PREFIX):
            return self._member_named(name).restored(rest)
        value = self._form_of(name).restored(rest)
        if name != _HANDLE_TYPE_NAME:
            return next((named.read(value) for named in FRAMEWORK_TYPES if named.name == name), value)
        job_id, job_name, queue, duplicate, keeps_result = value
        return cast("object", Job(job_id, job_name, queue, duplicate, self._mq, keeps_result))

    def _stored_as_member(self, value: object) -> tuple[bytes, Any]:
        """Store the value of a union type together with the name of its member type, if JSON alone would lose the
        type."""
        with suppress(SerializationError):
            data, restored = super().stored(value)
            if repr(restored) == repr(value):  # the value survives as plain JSON, so no type name is needed
                return data, restored
        for name, member in self._members().items():
            try:
                data, restored = self._member_named(name).stored(value)
            except SerializationError:
                if member is type(value):
                    raise
            else:
                if type(restored) is type(value):
                    return with_type(name, data), restored
        return super().stored(value)

    def _members(self) -> dict[str, Any]:
        return {_MEMBER_PREFIX + _short_name(member): member for member in members_of(self._annotation)}

    def _member_named(self, name: str) -> MemoValue:
        member = self._members().get(name)
        if member is None and self._why_untyped is not None:
            raise SerializationError(f"{self._subject} does not fit the annotation, which no longer has {name[1:]}")
        return MemoValue(self._job, member or self._annotation, self._codecs, self._max_bytes)

    def _form_of(self, name: str) -> MemoValue:
        return MemoValue(self._job, _TYPES.get(name, Any), self._codecs, self._max_bytes)


def split_unset(data: bytes) -> tuple[bytes, bytes]:
    """Split the value of a union's member into the value to record, and the prefix that lists its unset fields.

    A stored value has only the member's name before it, so the prefix needs a separate memo entry (protocol §15). Any
    other value is returned whole, with an empty prefix.
    """
    name, rest = split_type(data)
    size = unset_bytes(rest)
    return (with_type(name, rest[size:]), rest[:size]) if name and size else (data, b"")


def with_unset(data: bytes, prefix: bytes) -> bytes:
    """The inverse of `split_unset`."""
    name, rest = split_type(data)
    return with_type(name, prefix + rest) if name else data


def _short_name(annotation: Any) -> str:
    """Return a type's name without its module, in a form that is stable across Python and numpy versions."""
    if names_array(annotation):
        return "ndarray"
    if get_origin(annotation) in (Union, UnionType):
        return "|".join(sorted(map(_short_name, get_args(annotation))))
    name, parts = getattr(get_origin(annotation) or annotation, "__name__", "_").replace(" ", ""), get_args(annotation)
    return f"{name}[{','.join(map(_short_name, parts))}]" if parts else name


def _holds_enum(value: Any) -> bool:
    unread, seen = [value], set[int]()
    for part in unread:
        if id(part) not in seen and issubclass(type(part), dict | list | tuple):  # a value may hold itself
            seen.add(id(part))
            unread += (*part, *part.values()) if isinstance(part, dict) else part
    return any(isinstance(part, Enum) for part in unread)


def _framework_type(kind: Any) -> NamedType | None:
    return next((named for named in FRAMEWORK_TYPES if kind in named.classes), None)


@lru_cache(maxsize=1_024)
def _has_no_json_form(parameter: Parameter) -> bool:
    return uncarried_class(parameter.adapted.annotation) is not None


def type_of_cursor(start: object) -> Any:
    """Return the type of a cursor's values, given its `start` value.

    For a tuple, such as the key columns of the last row processed, the type includes the type of each item.
    """
    kind: type = type(start)
    if kind is tuple and start:
        return cast("Any", tuple)[tuple(map(type_of_cursor, cast("tuple[object, ...]", start)))]
    return Any if start is None else kind
