"""Protocol operations for the list of live workers."""

from echomq.protocol.verbs.workers import *  # noqa: F403  (a re-export)
from echomq.protocol.verbs.workers import __all__ as __all__
