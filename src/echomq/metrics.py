"""Protocol operations that count and inspect jobs."""

from echomq.protocol.verbs.metrics import *  # noqa: F403  (a re-export)
from echomq.protocol.verbs.metrics import __all__ as __all__
