"""A job and its data in one transaction of Django: `outbox.add(connection, send.s("ada"))` (docs/outbox.md)."""

from echomq.django._outbox import add, flush, forget, once

__all__ = ["add", "flush", "forget", "once"]
