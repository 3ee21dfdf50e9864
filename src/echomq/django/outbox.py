"""Send a job in the same Django transaction as its data (docs/outbox.md).

For example: `outbox.add(connection, send.s("ada"))`.
"""

from echomq.django._outbox import add, flush, forget, once

__all__ = ["add", "flush", "forget", "once"]
