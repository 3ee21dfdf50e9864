"""Client-side checks of verb arguments. Each returns the checked value or raises `InvalidInputError`."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable

from echomq.helpers.text import cut_to, is_printable
from echomq.identity.id_format import check
from echomq.identity.id_format import check_job as check_job
from echomq.protocol.errors import IdError, InvalidInputError, PayloadTooLargeError
from echomq.protocol.limits import MAX_NAME, MAX_TEXT, within
from echomq.times.milliseconds import MAX_MS as MAX_MS
from echomq.times.milliseconds import MAX_PERIOD_MS as MAX_PERIOD_MS

MAX_SPAN_MS = MAX_MS - 2**42
"""The longest span that can be added to the server's time without exceeding `MAX_MS`, until the year 2109."""

MAX_PRIORITY = 100
MAX_PAYLOAD = 512 * 1024 * 1024
"""A server's default `proto-max-bulk-len`: the longest string it takes."""


def integer(name: str, value: int, *, least: int, most: int = MAX_MS) -> int:
    if isinstance(value, bool) or not isinstance(value, int):
        raise InvalidInputError(f"{name} must be an integer, not {type(value).__name__}: {value!r}")
    if not least <= value <= most:
        shown = value if abs(value) < 10**100 else "a number of over 100 digits"  # Python refuses to format huge ints
        raise InvalidInputError(f"{name} must be from {least} to {most}, not {shown}")
    return value


def priority_of(name: str, value: int) -> int:
    return integer(name, value, least=-MAX_PRIORITY, most=MAX_PRIORITY)


def milliseconds(name: str, value: int) -> int:
    return value if type(value) is int and 0 <= value <= MAX_MS else integer(name, value, least=0)


def priority_in(stored: bytes | None) -> int:
    """Decode the field `priority` as the scripts do: a missing or invalid value counts as 0."""
    return int(stored) if stored and re.fullmatch(rb"-?[1-9][0-9]{0,2}", stored) else 0


def span(name: str, value: int, *, least: int = 0) -> int:
    """Check a duration in ms that will be added to the server's time."""
    return integer(name, value, least=least, most=MAX_SPAN_MS)


def moment(at_ms: int | None, delay_ms: int | None) -> tuple[str, int]:
    """Convert `at_ms` or `delay_ms`, exactly one of which must be given, to the arguments `at, ms` or `in, ms`."""
    if at_ms is not None and delay_ms is None:
        return "at", milliseconds("at_ms", at_ms)
    if delay_ms is not None and at_ms is None:
        return "in", span("delay_ms", delay_ms)
    raise InvalidInputError(
        "pass exactly one of at_ms (Unix time in ms) and delay_ms (counted from the server's current time)"
    )


def encoded(name: str, value: str) -> bytes:
    """Encode text as UTF-8, refusing lone surrogates."""
    try:
        return value.encode()
    except UnicodeEncodeError as error:
        raise InvalidInputError(f"{name} cannot be encoded as UTF-8: {error}") from error


def error_of(value: str) -> bytes:
    """Encode an error text for storage, truncating it at its limit and escaping anything that is not valid UTF-8."""
    if not isinstance(value, str):
        raise InvalidInputError(f"error must be str, not {type(value).__name__}: {value!r}")
    return cut_to(value, MAX_TEXT).encode("utf-8", "backslashreplace")


def group_of(value: str) -> str:
    """Check that a lane id has the format of an EchoMQ id, with any three-letter prefix (protocol §6)."""
    try:
        return check(value)
    except IdError as error:
        raise _lane_id_error(value, error) from None


def _lane_id_error(value: object, error: IdError) -> IdError:
    if value == "":
        return IdError(
            "the lane must be a lane id, not an empty string; to get the id from a name, use lanes.lane_id('acme')"
        )
    if isinstance(value, str):
        text = repr(value) if len(value) <= 80 else "text"
        return IdError(f"lane {error}; to get a lane's id from its name, use lanes.lane_id({text})")
    return IdError(f"the lane must be a lane id, such as lanes.lane_id('acme') returns: {error}")


def payload_of(value: bytes | str) -> bytes:
    """Convert a payload to bytes and check its size."""
    if isinstance(value, str):
        value = encoded("payload", value)
    elif not isinstance(value, bytes):
        raise InvalidInputError(f"payload must be bytes or str, not {type(value).__name__}")
    if len(value) > MAX_PAYLOAD:
        raise PayloadTooLargeError(f"payload is {len(value):,} bytes, but a server accepts at most {MAX_PAYLOAD:,}")
    return value


def token_of(value: int | str) -> str:
    """Return a token as the scripts compare it: a canonical decimal of at least 1, since no claim returns 0."""
    text = str(value) if isinstance(value, int) and not isinstance(value, bool) else value
    if not isinstance(text, str) or not (text.isascii() and text.isdigit()) or text[0] == "0":
        raise InvalidInputError(f"token must be the value of `attempts` in the reply to the claim, not {value!r}")
    return text


def name_of(what: str, value: str) -> str:
    """Check a name that becomes part of a key: it must be printable and not empty."""
    if not isinstance(value, str):
        raise InvalidInputError(f"{what} must be str, not {type(value).__name__}: {value!r}")
    if not value or not is_printable(value):
        raise InvalidInputError(f"{what} must be a non-empty string of printable characters, not {value!r:.200}")
    return value


def new_name(what: str, value: str, limit: int = MAX_NAME) -> str:
    """Like `name_of`, but also check the length, for a name that is about to be stored."""
    return name_of(what, within(what, value, limit))


def any_name(what: str, value: str) -> str:
    """Check a name that another client may have created: any non-empty UTF-8 text."""
    if not isinstance(value, str) or not value:
        raise InvalidInputError(f"{what} must be a non-empty string, not {value!r}")
    encoded(what, value)
    return value


def list_of_names(option: str, names: Iterable[str]) -> Iterable[str]:
    """Return `names`, unless it is a single string or no collection at all."""
    if isinstance(names, str):
        raise InvalidInputError(f"{option} must be a list of names, not a string; write {option}=[{names!r:.200}]")
    if not isinstance(names, Iterable):
        raise InvalidInputError(f"{option} must be a list of names, not {names!r:.200}")
    return names


def flag(what: str, value: object) -> bool:
    """Accept only True or False, not truthy values such as 5 or "no"."""
    if not isinstance(value, bool):
        raise InvalidInputError(f"{what} must be True or False, not {value!r:.200}")
    return value


def is_switched_on(variable: str, what: str) -> bool:
    """Return whether the feature `what` is on, which it is unless the environment variable `variable` turns it off."""
    text = os.environ.get(variable, "").strip().lower()
    on = text in ("", "1", "true", "yes", "on")
    if not on and text not in ("0", "false", "no", "off"):
        raise InvalidInputError(f"{variable} must be 0 or 1, not {text:.100}; set it to 0 to turn {what} off")
    return on
