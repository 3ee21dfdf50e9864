"""The values of steps and cursors, some of which are stored with the name of their type (protocol §15).

What users call as a step is often not theirs to annotate: `uuid.uuid4`, `datetime.now`, `send.enqueue`.

For how a step's type is found, see `step_types.py`; for the encoding, `app/payload/memo_values.py`.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from functools import lru_cache
from typing import Any, Final, TypeVar, cast, get_origin
from uuid import UUID

from echomq.app.client.client import Client
from echomq.app.client.job_handle import Job
from echomq.app.jobs import step_mocks
from echomq.app.payload.adapted_types import uncarried_class
from echomq.app.payload.memo_values import MemoValue
from echomq.app.payload.signature import Parameter
from echomq.protocol.verbs.memo import split_type, with_type

_NAMES: Final[dict[type, str]] = {each: each.__name__ for each in (UUID, datetime, date, time, timedelta, Decimal)}
_HANDLE: Final = "Job"
_TYPES: Final[dict[str, Any]] = {name: each for each, name in _NAMES.items()} | {
    _HANDLE: tuple[str, str, str, bool, bool]
}


@dataclass(frozen=True, slots=True)
class NamedType:
    """A framework's classes whose values a step can return, and how they are written as plain JSON and read again."""

    name: str
    classes: tuple[type, ...]
    write: Callable[[Any], object]
    read: Callable[[Any], object]


FRAMEWORK_TYPES: Final[list[NamedType]] = []


class StepValue(MemoValue):
    """Also keeps a handle of the app, and an id, a time or a decimal that the annotation says nothing about."""

    def __init__(self, what: str, annotation: Any, mq: Client) -> None:
        super().__init__(what, annotation, mq.codecs, mq.max_payload)
        self._annotation, self._mq = annotation, mq

    def why_never_stored(self) -> str | None:
        """Explain why no value of the annotated type can be stored, if that is so."""
        if self._parameter.convert is None or not _is_uncarried(self._parameter):
            return None
        kind = get_origin(self._annotation) or self._annotation
        if kind is Job or _framework_type(kind) is not None:
            return None
        shown = self._annotation.__qualname__ if isinstance(self._annotation, type) else self._annotation
        return f"{shown} cannot be made from JSON; use a function that returns an id, a dataclass or None"

    def stored(self, value: object) -> tuple[bytes, Any]:
        kind: type = type(value)
        name = _NAMES.get(kind)
        if kind is Job and (job := cast("Job[object]", value)).mq is self._mq:
            name, value = _HANDLE, (job.id, job.name, job.queue, job.duplicate, job.keeps_result)
        elif (named := _framework_type(kind)) is not None:
            name, value = named.name, named.write(value)
        elif step_mocks.is_mock(value):
            name, value = step_mocks.TYPE_NAME, None
        elif name is None or not (self._parameter.convert is None or isinstance(self._annotation, TypeVar)):
            return super().stored(value)
        data = with_type(name, self._form_of(name).stored(value)[0])
        return data, self.restored(data)

    def restored(self, data: bytes) -> Any:
        name, rest = split_type(data)
        if name is None:
            return super().restored(data)
        if name == step_mocks.TYPE_NAME:
            return step_mocks.restored_mock(self._annotation)
        value = self._form_of(name).restored(rest)
        if name != _HANDLE:
            return next((each.read(value) for each in FRAMEWORK_TYPES if each.name == name), value)
        job_id, job_name, queue, duplicate, keeps_result = value
        return cast("object", Job(job_id, job_name, queue, duplicate, self._mq, keeps_result))

    def _form_of(self, name: str) -> MemoValue:
        return MemoValue(self._job, _TYPES.get(name, Any), self._codecs, self._max_bytes)


def _framework_type(kind: Any) -> NamedType | None:
    return next((each for each in FRAMEWORK_TYPES if kind in each.classes), None)


@lru_cache(maxsize=1_024)
def _is_uncarried(parameter: Parameter) -> bool:
    return uncarried_class(parameter.adapted.annotation) is not None


def type_of_cursor(start: object) -> Any:
    """Return the type of a cursor's values. A tuple, such as the keys of the last row, has those of its items."""
    kind: type = type(start)
    if kind is tuple and start:
        return cast("Any", tuple)[tuple(map(type_of_cursor, cast("tuple[object, ...]", start)))]
    return Any if start is None else kind
