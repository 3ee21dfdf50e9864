"""Protocol operations for schedules with a fixed period."""

from echomq.protocol.verbs.repeat import *  # noqa: F403  (a re-export)
from echomq.protocol.verbs.repeat import __all__ as __all__
