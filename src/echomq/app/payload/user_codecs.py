"""User-defined codecs that compress or encrypt job arguments (protocol §13)."""

from __future__ import annotations

from binascii import a2b_base64, b2a_base64
from collections.abc import Iterable
from typing import Protocol, cast, runtime_checkable

from echomq.app.errors import EnvelopeError, SerializationError
from echomq.app.payload.value_errors import full_reason
from echomq.helpers.text import cut
from echomq.identity.errors import InvalidInputError
from echomq.protocol.validation import name_of


@runtime_checkable
class Codec(Protocol):
    """The interface for `EchoMQ(codec=...)`: a name, `encode`, and its inverse `decode`.

    The name is stored in each payload and tells the worker which codec to use, so a new format or key needs a new name.
    Both methods may be called from any thread, including on event loops.
    """

    @property
    def name(self) -> str:
        """The codec's name, as printable text."""
        ...

    def encode(self, data: bytes, /) -> bytes:
        """Encode the JSON of arguments, a result or a step's value. If this raises on enqueue, the job is not sent."""
        ...

    def decode(self, data: bytes, /) -> bytes:
        """Reverse `encode`. If this raises, say for damaged or altered data, the job is dead."""
        ...


class Codecs:
    """An app's codecs by name. The first is used for encoding."""

    def __init__(self, given: Codec | Iterable[Codec] | None) -> None:
        self._codecs: dict[str, Codec] = {}
        for candidate in _as_iterable(given):
            codec = _checked(candidate)
            name = name_of("the name of a codec", codec.name)
            if name in self._codecs:
                raise InvalidInputError(
                    f"two codecs are named {name!r}: names must be unique, because a payload identifies its codec by "
                    "name"
                )
            self._codecs[name] = codec
        self.names = tuple(self._codecs)
        self.first: Codec | None = next(iter(self._codecs.values()), None)

    def get(self, name: str) -> Codec | None:
        return self._codecs.get(name)

    def known(self) -> str:
        """List the codec names for an error message."""
        return ", ".join(map(repr, self._codecs)) or "none"


def encoded(codec: Codec, job: str, data: bytes) -> str:
    """Encode an envelope's body. Raises `SerializationError` if the codec fails."""
    try:
        body: object = codec.encode(data)
    except Exception as error:
        raise SerializationError(
            f"the arguments of job {job!r} cannot be encoded by the codec {codec.name!r}: {full_reason(error)}"
        ) from error
    if not isinstance(body, bytes):
        raise SerializationError(
            f"the codec {codec.name!r} encoded the arguments of job {job!r} as {type(body).__name__}, not bytes"
        )
    return b2a_base64(body, newline=False).decode()


def decoded(codec: Codec, body: str) -> bytes:
    """Decode an envelope's body. Raises `EnvelopeError` if the codec fails."""
    try:
        data: object = codec.decode(a2b_base64(body, strict_mode=True))
    except MemoryError:
        raise
    except Exception as error:
        raise EnvelopeError(f"the codec {codec.name!r} cannot decode the body: {full_reason(error)}") from error
    if not isinstance(data, bytes):
        raise EnvelopeError(f"the codec {codec.name!r} has decoded the body as {type(data).__name__}, not bytes")
    return data


def missing(name: str, codecs: Codecs) -> str:
    """Return the error text for a payload whose codec this worker lacks."""
    return f"payload is encoded by the codec {cut(name)!r}, which this worker does not have; it has {codecs.known()}"


def _as_iterable(given: object) -> Iterable[object]:
    if given is None:
        return ()
    if isinstance(given, Iterable) and not isinstance(given, (Codec, str, bytes)):
        return cast("Iterable[object]", given)
    return (given,)


def _checked(codec: object) -> Codec:
    if isinstance(codec, type) or not isinstance(codec, Codec):
        raise InvalidInputError(
            f"a codec must be an object with a name and the methods encode(bytes) and decode(bytes), not {codec!r:.200}"
        )
    return codec
