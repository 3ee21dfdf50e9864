"""The restrictions of managed services, on servers of our own."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager

from support.servers import Server

_WITHHELD = "ACL BGREWRITEAOF BGSAVE CLIENT COMMAND CONFIG DEBUG FUNCTION INFO MEMORY MODULE OBJECT ROLE SAVE WAIT"
RENAMED = [word for command in _WITHHELD.split() for word in ("--rename-command", command, "")]
"""Options for a server without administrative commands."""

NO_ADMIN = ("on", ">pw", "~emq:*", "~{emq}:*", "&emq:*", "+@all", "-@admin", "-@dangerous")
"""The ACL rules of a user who is denied administrative commands."""

_ESCAPE = re.compile(rb"\\.")


@contextmanager
def within_limits(server: Server) -> Iterator[None]:
    """Check that every script in the block declares a key, and that no command, even in a script, has 4,000 words."""
    with server.client() as monitor, server.client() as other:
        monitor.execute("MONITOR")
        yield
        other.execute("ECHO", "the end")
        while (words := _ESCAPE.sub(b"", monitor.receive()).split(b'"')[1::2]) != [b"ECHO", b"the end"]:
            assert len(words) <= 3_999, words[:5]
            assert not words[0].startswith(b"EVAL") or words[2] != b"0", words[:5]
