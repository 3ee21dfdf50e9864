"""Base classes for per-job values: structs that act like frozen dataclasses at a fifth of the cost."""

from __future__ import annotations

from abc import ABCMeta
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import Field
from functools import cache
from types import SimpleNamespace
from typing import Any, ClassVar, Generic, Self, TypeVar, cast

import msgspec
from msgspec.structs import asdict, astuple, replace

__all__ = ["Cached", "Record", "TupleRecord"]

T = TypeVar("T")


class Cached(Generic[T]):
    """`cached_property` without Python 3.11's lock, which a forked child could inherit in a locked state."""

    def __init__(self, compute: Callable[[Any], T]) -> None:
        self._compute = compute

    def __get__(self, instance: object, kind: type | None = None) -> T:
        if instance is None:
            return cast("T", self)
        value = vars(instance)[self._compute.__name__] = self._compute(instance)
        return value


class _DataclassFields:
    """Builds `__dataclass_fields__` on demand, for the functions in `dataclasses`."""

    def __get__(self, record: Record | None, kind: type[Record]) -> dict[str, Field[Any]]:
        return _dataclass_fields(kind)


@cache
def _dataclass_fields(kind: type[Record]) -> dict[str, Field[Any]]:
    from dataclasses import field, fields, make_dataclass

    names, defaults = kind.__struct_fields__, kind.__struct_defaults__
    optional = dict(zip(names[len(names) - len(defaults) :], defaults, strict=True))
    described = [(name, Any, field(default=optional[name]) if name in optional else field()) for name in names]
    return {spec.name: spec for spec in fields(make_dataclass(kind.__name__, described))}


class _FieldNames:
    """Provides a named tuple's `_fields` on both the class and its instances."""

    def __get__(self, record: TupleRecord | None, kind: type[TupleRecord]) -> tuple[str, ...]:
        return kind.__struct_fields__


class Record(msgspec.Struct, frozen=True):
    """A struct that also works with `dataclasses.replace`, `fields`, `asdict` and `astuple`."""

    __dataclass_fields__: ClassVar[dict[str, Field[Any]]] = cast("dict[str, Field[Any]]", _DataclassFields())
    # Code that detects a dataclass by `__dataclass_fields__` also reads `__dataclass_params__`. `repr=False` makes
    # `pprint` use the record's `__repr__`.
    __dataclass_params__: ClassVar[object] = SimpleNamespace(
        init=True,
        repr=False,
        eq=True,
        order=False,
        unsafe_hash=False,
        frozen=True,
        match_args=True,
        kw_only=False,
        slots=True,
        weakref_slot=False,
    )


class TupleRecord(Record, frozen=True, order=True):
    """A record that can be unpacked, compared and indexed like a named tuple."""

    _fields: ClassVar[tuple[str, ...]] = cast("tuple[str, ...]", _FieldNames())

    @classmethod
    def _make(cls, values: Iterable[Any]) -> Self:
        return cls(*values)

    def _replace(self, **changes: Any) -> Self:
        return replace(self, **changes)

    def _asdict(self) -> dict[str, Any]:
        return asdict(self)

    def __iter__(self) -> Iterator[Any]:
        return iter(astuple(self))

    def __len__(self) -> int:
        return len(self.__struct_fields__)

    def __getitem__(self, place: Any) -> Any:
        return astuple(self)[place]

    def index(self, value: object, *within: int) -> int:
        """Return the first index of a value."""
        return astuple(self).index(value, *within)

    def count(self, value: object) -> int:
        """Return how many fields equal a value."""
        return astuple(self).count(value)

    def __eq__(self, other: object) -> bool:
        return astuple(self) == (astuple(other) if isinstance(other, TupleRecord) else other)

    def __hash__(self) -> int:
        return hash(astuple(self))


# Lets sequence patterns such as `case [id, payload, *_]` match.
ABCMeta.register(cast("ABCMeta", Sequence), TupleRecord)
