"""Protocol operations for administering queues and jobs."""

from echomq.protocol.verbs.admin import *  # noqa: F403  (a re-export)
from echomq.protocol.verbs.admin import __all__ as __all__
