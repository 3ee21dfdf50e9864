"""Decides whether a call is sent as a Lua script or as a native command of the module (protocol §5).

The caller gets the same result either way. A call that the server declines as a command runs as the equivalent script.
"""

from __future__ import annotations

import logging
from functools import cache
from typing import Final, Literal, TypeAlias

from echomq.identity.errors import InvalidInputError
from echomq.protocol.call import Arg, Call, Reply
from echomq.protocol.errors import NativeMissingError, ServerError
from echomq.protocol.scripts import Script, twins

Wire: TypeAlias = Literal[4, 6, "auto"]
"""The wire version: 4 runs scripts, 6 requires native commands, `auto` uses them where available."""

DEFAULT: Final[Wire] = 4

_WIRES: Final[dict[str, Wire]] = {"4": 4, "6": 6, "auto": "auto"}
_MAY_DECLINE: Final = frozenset({"claim", "complete_many", "complete_and_claim", "delay", "promote"})
_DECLINE_REPEATEDLY: Final = frozenset({"claim", "complete_many", "complete_and_claim"})
_NEED_VERSION_MARKER: Final = frozenset({"claim", "complete_and_claim", "promote"})
_VERSION_MARKER: Final = "knows rests"
_CALLS_AS_SCRIPT: Final = 64
_MAX_TRACKED: Final = 1_000

_log: Final = logging.getLogger("echomq")


def check_wire(value: object, what: str = "wire=") -> Wire:
    """Convert `value` to a `Wire` or raise `InvalidInputError`. Numbers may be strings, as in a URL."""
    wire = _WIRES.get(str(value)) if isinstance(value, (int, str)) else None
    if wire is None:
        shown = value if what.startswith("--") else repr(value)
        raise InvalidInputError(f"{what}{shown}: the value must be 4 (scripts), 6 (native commands) or auto")
    return wire


def probe() -> tuple[Arg, ...]:
    """Return the command that asks a server which native commands it has."""
    return ("COMMAND", "INFO", *(script.native for script in twins()))


def native_scripts(address: str, wire: Wire, answer: Reply | ServerError) -> frozenset[Script]:
    """Return the scripts to send as native commands, given the `answer` to `probe`.

    Raises `NativeMissingError` on wire 6 if EMQ.SCHEDULE is not among them.
    """
    known = answer if isinstance(answer, list) else []
    available = frozenset(
        script for script, info in zip(twins(), known, strict=False) if info and not _is_outdated(script, info)
    )
    if wire == 6 and twins()[0] not in available:
        why = f"COMMAND INFO replied: {answer.reply}" if isinstance(answer, ServerError) else "EMQ.SCHEDULE is unknown"
        raise NativeMissingError(
            f"{address} has no native commands, which wire=6 requires ({why}): load the module into the server "
            "(`echomq module path` prints its path), or connect with wire=4 or wire='auto', which need no module"
        )
    _log.debug("%s: using %d of %d native commands", address, len(available), len(twins()))
    return available


def _is_outdated(script: Script, info: Reply) -> bool:
    """Whether a native command comes from an outdated module, and so must not be used.

    Such a command lacks `_VERSION_MARKER` in its COMMAND INFO. It would ignore that a lane is closed for a time
    (resting), and possibly also a job's priority or the schedules in the `plans` set.
    """
    return script.name in _NEED_VERSION_MARKER and _VERSION_MARKER not in repr(info)


class ScriptPreference:
    """Tracks, for one connection, the queues for which a native command recently declined to claim or complete jobs.

    A declined call has to be sent again as a script. So the queue's next 64 such calls go straight to the script, and a
    queue with lanes does not pay an extra round trip for every call.
    """

    __slots__ = ("_remaining",)

    def __init__(self) -> None:
        self._remaining: dict[tuple[Script | None, str], int] = {}

    def __bool__(self) -> bool:
        return bool(self._remaining)

    def record_declined(self, call: Call[object]) -> None:
        """Record that the native command declined this call."""
        if call.script is None or call.script.name not in _DECLINE_REPEATEDLY:
            return
        if len(self._remaining) >= _MAX_TRACKED:
            self._remaining.clear()
        self._remaining[call.script, queue_of(call)] = _CALLS_AS_SCRIPT

    def prefers_script(self, call: Call[object]) -> bool:
        """Return whether to send this call as a script, because the native command recently declined a similar call.

        If so, this uses up one of the queue's 64 calls that go straight to the script.
        """
        key = call.script, queue_of(call)
        left = self._remaining.get(key, 0)
        if left > 1:
            self._remaining[key] = left - 1
        else:
            self._remaining.pop(key, None)
        return left > 0


@cache
def may_need_script() -> frozenset[Script]:
    """Return the scripts whose native commands decline some calls (`Refusal.LEFT_TO_SCRIPT`)."""
    return frozenset(script for script in twins() if script.name in _MAY_DECLINE)


def queue_of(call: Call[object]) -> str:
    """Return the key prefix that identifies the call's queue, or an empty string if it has no keys."""
    return call.keys[0].partition("}")[0] if call.keys else ""
