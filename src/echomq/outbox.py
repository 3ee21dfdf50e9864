"""Commit a job and its data in one transaction (docs/outbox.md). Needs `pip install 'sqlalchemy[asyncio]'`."""

from echomq.integrations.extras import needs

with needs("outbox"):
    from echomq.integrations.sqlalchemy_outbox import Outbox, metadata

__all__ = ["Outbox", "metadata"]
