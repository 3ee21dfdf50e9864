"""Protocol operations that enqueue, claim and settle jobs."""

from echomq.protocol.verbs.jobs import *  # noqa: F403  (a re-export)
from echomq.protocol.verbs.jobs import __all__ as __all__
