"""Protocol operations that check a queue's consistency."""

from echomq.protocol.verbs.audit import *  # noqa: F403  (a re-export)
from echomq.protocol.verbs.audit import __all__ as __all__
