"""One Sentry event for each job that dies: `mq.middleware(Sentry())` (docs/monitoring.md)."""

from echomq.integrations.sentry import Sentry

__all__ = ["Sentry"]
