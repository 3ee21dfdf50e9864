"""Saves keys and puts them back later, as a server does that falls back to an earlier state."""

from __future__ import annotations

from support.raw import RawClient

_DUMP = """
local saved = {}
for i, key in ipairs(redis.call('KEYS', ARGV[1])) do
  saved[i] = { key, math.max(redis.call('PEXPIRETIME', key), 0), redis.call('DUMP', key) }
end
return saved"""
_RESTORE = """
for _, key in ipairs(redis.call('KEYS', ARGV[1])) do redis.call('DEL', key) end
for i = 2, #ARGV, 3 do redis.call('RESTORE', ARGV[i], ARGV[i + 1], ARGV[i + 2], 'ABSTTL') end"""


class Snapshot:
    """The present keys of one queue, as on its primary in a cluster, or without a queue all keys."""

    def __init__(self, client: RawClient, queue: str | None = None) -> None:
        self._pattern = f"emq:{{{queue}}}:*" if queue else "*"
        self._saved = sorted(client.execute("EVAL_RO", _DUMP, 0, self._pattern))

    def restore(self, client: RawClient) -> None:
        """Undo all later writes, in one atomic step."""
        client.execute("EVAL", _RESTORE, 0, self._pattern, *(word for entry in self._saved for word in entry))
