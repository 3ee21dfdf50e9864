"""Keeps a script call of any size within the 3,999 arguments that some managed services allow (protocol §12.3).

A split call would not be atomic, so several arguments are packed into each string instead.
"""

from __future__ import annotations

from typing import Final, TypeVar

from msgspec.structs import astuple

from echomq.protocol.call import Arg, Call

T = TypeVar("T")

MAX_ITEMS: Final = 3_980
"""The most keys or arguments in one call, so that the whole command fits some managed services' limit of 3,999."""

_UNPACK: Final = """
local packs, ARGV = ARGV, {}
for _, pack in ipairs(packs) do
  local at = 1
  while at <= #pack do ARGV[#ARGV + 1], at = struct.unpack('>I4c0', pack, at) end
end
"""


class _PackedCall(Call[T], frozen=True):
    """A call that packs its arguments, and is sent as an `EVAL` that unpacks them. Native commands need no packing."""

    def words(self) -> tuple[Arg, ...]:
        assert self.script is not None
        flags, _, code = self.script.source.partition("\n")
        size = len(self.args) // MAX_ITEMS + 1
        sized = list(map(_with_length, self.args))
        packs = (b"".join(sized[at : at + size]) for at in range(0, len(sized), size))
        return ("EVAL", flags + _UNPACK + code, len(self.keys), *self.keys, *packs)


def _with_length(arg: Arg) -> bytes:
    data = arg if isinstance(arg, bytes) else str(arg).encode()
    return len(data).to_bytes(4) + data


def fitted(call: Call[T]) -> Call[T]:
    """Return the script call, with its arguments packed if there are more than `MAX_ITEMS`."""
    return call if len(call.args) <= MAX_ITEMS else _PackedCall(*astuple(call))
