"""`Signal`, and the encoding of step, cursor and signal values, and of yielded items.

A value that cannot be stored raises an error, whereas a job's result that cannot be stored does not.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final, Generic, TypeVar
from weakref import WeakValueDictionary

from echomq.app.errors import ResultError, SerializationError
from echomq.app.payload.model_input import encode_as_input, encode_as_input_and_output
from echomq.app.payload.return_types import converter_for
from echomq.app.payload.return_values import NOT_KEPT, ReturnValue
from echomq.app.payload.user_codecs import Codecs
from echomq.helpers.interruptions import uninterrupted
from echomq.identity.errors import InvalidInputError
from echomq.protocol.limits import MAX_STEP_NAME
from echomq.protocol.validation import new_name

T = TypeVar("T")

_defined: Final[WeakValueDictionary[int, Signal[Any]]] = WeakValueDictionary()
"""Weak references to the `Signal` objects that are defined in this process.

They are keyed by `id()`, so that two equal signals have separate entries and one can outlive the other.
"""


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
    """Return the signal with this name in this process. Return None if there is none, or if several differ in type."""
    signals = (ref() for ref in _defined.valuerefs())  # a copy, since other threads may define more
    found = [signal for signal in signals if signal is not None and signal.name == name]
    return found[0] if found and all(signal == found[0] for signal in found) else None


def words(entry: str) -> str:
    """Format a memo entry's key for a message, as in `step 'bill'`."""
    kind, _, name = entry.partition(":")
    return f"{kind} {name!r}"


def checked_signal(given: Signal[T]) -> Signal[T]:
    """Raise `InvalidInputError` for anything but a `Signal`."""
    if not isinstance(given, Signal):
        raise InvalidInputError(f"{given!r:.200} is not a signal: define one, as in PAID = Signal('paid', Payment)")
    return given


class MemoValue(ReturnValue):
    """Encodes and decodes the value of one memo entry. `what` names the entry in error messages."""

    _is_result = False
    _encode_as_input = staticmethod(encode_as_input)

    def __init__(self, what: str, annotation: Any, codecs: Codecs, max_bytes: int) -> None:
        super().__init__(what, None, codecs, max_bytes)
        self._subject = f"the value of {what}"
        self._warned = True
        self._parameter, self._why_untyped = converter_for(annotation)
        self._names_enums = bool(self._parameter.adapted.enums)

    def stored(self, value: object) -> tuple[bytes, Any]:
        """Return a value's encoded bytes, and the value that they decode to. Raises `SerializationError`."""
        data = self.encoded(value)
        if data.startswith(NOT_KEPT):
            raise SerializationError(f"{self._subject} cannot be kept, {data[1:].decode()}")
        return data, self.restored(data, may_be_plain=True)

    def restored(self, data: bytes, *, may_be_plain: bool = False) -> Any:
        """Decode a value, or raise `SerializationError`. Unlike in a job's result, None must match the type too.

        With `may_be_plain`, the value stays plain JSON if its annotation cannot be evaluated.
        """
        try:
            return (self._converted if may_be_plain else self.value)(data or b"null")
        except ResultError as error:
            raise SerializationError(str(error)) from error.__cause__


class ItemValue(MemoValue):
    """Encodes a yielded item, whose JSON must be the same as in the job's result."""

    _encode_as_input = staticmethod(encode_as_input_and_output)


class SignalValue(MemoValue):
    """Encodes a signal's value. Like an argument, it is refused if it would lose something."""

    def stored(self, value: object) -> tuple[bytes, Any]:
        data, arrived = super().stored(value)
        if why := self._parameter.why_refused(value, arrived):
            raise SerializationError(f"{self._subject} {why}")
        return data, arrived


@uninterrupted
def signal_value(signal: Signal[T], value: T, codecs: Codecs, max_bytes: int) -> bytes:
    """Encode a signal's value. Raises `InvalidInputError` unless it has the signal's type."""
    what = f"signal {checked_signal(signal).name!r}"
    if value is None:
        raise SerializationError(
            f"{what} cannot have the value None, because receive() returns None on a timeout: send True instead"
        )
    return SignalValue(what, signal.kind, codecs, max_bytes).stored(value)[0]
