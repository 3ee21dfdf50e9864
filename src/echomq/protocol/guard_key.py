"""Makes the server refuse a script before it starts if the queue's hash slot is migrating (protocol §11).

Scripts use keys that they do not declare, so a script that has begun to write could find that a key has migrated. But
during a migration, the server refuses any call with a declared key that is missing. So on a cluster, every script call
declares a guard key that never exists.
"""

from __future__ import annotations

from functools import cache, cached_property
from typing import Final, TypeVar

from msgspec.structs import replace

from echomq.protocol.call import Call
from echomq.protocol.scripts import Script

T = TypeVar("T")

_SUFFIX: Final = "}:-"
_TAKE_GUARD: Final = "if string.sub(KEYS[#KEYS] or '', -3) == '}:-' then KEYS.guard = table.remove(KEYS) end "
_SCAN: Final = "#!lua flags=no-writes\nreturn redis.call('SCAN', unpack(ARGV))"


class _GuardedScript(Script):
    """A script variant that first removes the guard key from `KEYS`. Standalone servers run the original script."""

    def __init__(self, plain: Script) -> None:
        super().__init__(plain.name)
        self._plain = plain

    @cached_property
    def source(self) -> str:
        text = self._plain.source
        start = text.index("\n") + 1 if text.startswith("#!") else 0
        return text[:start] + _TAKE_GUARD + text[start:]


@cache
def guarded_script(script: Script) -> Script:
    """Return the form of `script` that is sent to a cluster."""
    return _GuardedScript(script)


def guarded(call: Call[T]) -> Call[T]:
    """Return the form of `call` that is sent to a cluster."""
    if call.script is not None:
        keys = (*call.keys, *_guard_for(call.keys[0])) if call.keys else ()
        return replace(call, keys=keys, script=guarded_script(call.script))
    if call.command == "SCAN" and (guard := _guard_for(call.home)):
        # Run the SCAN inside a script that declares the guard key, so that a node that no longer has the queue refuses
        # it. A plain SCAN would silently find nothing there.
        return replace(call, command="EVAL", args=(_SCAN, 1, *guard, *call.args))
    return call


def _guard_for(key: str) -> tuple[str, ...]:
    head, brace, _ = key.partition("}")
    return (head + _SUFFIX,) if brace and head.partition("{")[2] else ()
