"""Protocol operations for flows."""

from echomq.protocol.verbs.flows import *  # noqa: F403  (a re-export)
from echomq.protocol.verbs.flows import __all__ as __all__
