"""Protocol operations for lanes."""

from echomq.protocol.verbs.lanes import *  # noqa: F403  (a re-export)
from echomq.protocol.verbs.lanes import __all__ as __all__
