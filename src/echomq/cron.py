"""Protocol operations for schedules with a cron line or options."""

from echomq.protocol.verbs.cron import *  # noqa: F403  (a re-export)
from echomq.protocol.verbs.cron import __all__ as __all__
