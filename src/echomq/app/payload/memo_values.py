"""`Signal`, and how the values of steps, cursors and signals are stored: like results, but never dropped."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final, Generic, TypeVar
from weakref import WeakValueDictionary

from echomq.app.errors import ResultError, SerializationError
from echomq.app.payload.return_types import converter_for
from echomq.app.payload.return_values import NOT_KEPT, ReturnValue
from echomq.app.payload.user_codecs import Codecs
from echomq.identity.errors import InvalidInputError
from echomq.protocol.limits import MAX_STEP_NAME
from echomq.protocol.validation import new_name

T = TypeVar("T")

_defined: Final[WeakValueDictionary[int, Signal[Any]]] = WeakValueDictionary()
"""The signals of this process, by `id`, because equal ones may not live equally long."""


@dataclass(frozen=True)
class Signal(Generic[T]):
    """A message for one job, with the type of its value: `PAID = Signal("paid", Payment)`."""

    name: str
    """The name under which the job records the value."""
    kind: type[T]
    """The type of the value."""

    def __post_init__(self) -> None:
        new_name("the name of a signal", self.name, MAX_STEP_NAME)
        kind: object = self.kind
        if not (callable(kind) or hasattr(kind, "__args__") or hasattr(kind, "__value__")):
            raise InvalidInputError(f"signal {self.name!r} needs the type of its value, not {kind!r:.200}")
        _defined[id(self)] = self


def defined_signal(name: str) -> Signal[Any] | None:
    """Return the signal of a name that this process holds, unless there are several with different types."""
    signals = (each() for each in _defined.valuerefs())  # a copy, since other threads may define more
    found = [each for each in signals if each is not None and each.name == name]
    return found[0] if found and all(each == found[0] for each in found) else None


def words(entry: str) -> str:
    """Name an entry for people: `step 'bill'`."""
    kind, _, name = entry.partition(":")
    return f"{kind} {name!r}"


def checked_signal(given: Signal[T]) -> Signal[T]:
    """Raise `InvalidInputError` for anything but a `Signal`."""
    if not isinstance(given, Signal):
        raise InvalidInputError(f"{given!r:.200} is not a signal: define one, as in PAID = Signal('paid', Payment)")
    return given


class MemoValue(ReturnValue):
    """Encodes and decodes the value of one entry, which errors call `what`."""

    def __init__(self, what: str, annotation: Any, codecs: Codecs, max_bytes: int) -> None:
        super().__init__(what, None, codecs, max_bytes)
        self._subject = f"the value of {what}"
        self._warned = True
        self._parameter, self._why_untyped = converter_for(annotation)
        self._names_enums = bool(self._parameter.adapted.enums)

    def stored(self, value: object) -> tuple[bytes, Any]:
        """Encode a value, and return it also as it will come back. Raises `SerializationError`."""
        data = self.encoded(value)
        if data.startswith(NOT_KEPT):
            raise SerializationError(f"{self._subject} cannot be kept, {data[1:].decode()}")
        return data, self.restored(data)

    def restored(self, data: bytes) -> Any:
        """Decode a value. Unlike a result, None has to fit the type too. Raises `SerializationError`."""
        try:
            return self.value(data or b"null")
        except ResultError as error:
            raise SerializationError(str(error)) from error.__cause__


def signal_value(signal: Signal[T], value: T, codecs: Codecs, max_bytes: int) -> bytes:
    """Encode a signal's value. Raises `InvalidInputError` unless it has the signal's type."""
    what = f"signal {checked_signal(signal).name!r}"
    if value is None:
        raise SerializationError(f"{what} got None, which is what `receive` returns after its timeout: send True")
    return MemoValue(what, signal.kind, codecs, max_bytes).stored(value)[0]
