"""Two rows of the Server page: the slowest command, and the offset between this host's clock and the server's."""

from __future__ import annotations

import time
from collections.abc import Iterator
from datetime import timedelta

from msgspec.structs import replace

from echomq.dashboard import page_parts
from echomq.dashboard.markup import html
from echomq.dashboard.page_context import Visit
from echomq.protocol import discovery
from echomq.protocol.call import Call, Plan, Reply
from echomq.protocol.composition import one, or_refusal
from echomq.protocol.errors import ServerError
from echomq.protocol.replies import as_int, as_list, text_of
from echomq.times.milliseconds import instant


def facts(visit: Visit, home: str) -> Iterator[tuple[str, object, str]]:
    """Yield (label, value, explanation) rows for the primary that stores the key `home`.

    The row for the slowest command is omitted if the server denies SLOWLOG.
    """
    call = Call("survey server", (), ("GET", 32), _slowest, command="SLOWLOG", home=home)
    slowest = visit.read(("slow log", home), lambda: or_refusal(one(call)))
    if slowest is None:
        yield "Slowest command", "none in the slow log", "By default, the server logs commands that take over 10 ms"
    elif not isinstance(slowest, ServerError):
        took_us, at_s, name = slowest
        when = page_parts.relative(visit, instant(at_s * 1_000))
        shown = html("{:,.1f} ms<small>{}, {}</small>", took_us / 1_000, page_parts.short(name), when)
        yield "Slowest command", shown, "Among the last 32 in the slow log. It blocked all other commands"
    ahead_s = visit.read(("clock offset", home), lambda: _ahead_s(home))
    off = f"this host is {page_parts.duration(timedelta(seconds=abs(ahead_s)))} {'fast' if ahead_s > 0 else 'slow'}"
    yield (
        "Clocks",
        page_parts.dot("late", off) if ahead_s else "this host agrees with the server",
        "If a sender's clock is wrong, the times that it computes for at() are wrong too. after() is not affected",
    )


def _slowest(reply: Reply) -> tuple[int, int, str] | None:
    """Return the slowest SLOWLOG entry as (microseconds, Unix time, command name), or None if the log is empty.

    The command's arguments are dropped, because they may contain a job's arguments.
    """
    entries = map(as_list, as_list(reply))
    return max(((as_int(us), as_int(at), text_of(as_list(words)[0])) for _, at, us, words, *_ in entries), default=None)


def _ahead_s(home: str) -> Plan[int]:
    """Return how many seconds this host's clock is ahead of the server's, or a negative number if it is behind.

    Only the part of the difference that the round-trip time cannot explain is counted.
    """
    before = time.time()
    server_ms: int = yield replace(discovery.clock(), home=home)
    return round(max(before - server_ms / 1_000, 0) + min(time.time() - server_ms / 1_000, 0))
