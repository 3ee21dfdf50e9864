"""Protocol operations that enqueue jobs with options."""

from echomq.protocol.verbs.admission import *  # noqa: F403  (a re-export)
from echomq.protocol.verbs.admission import __all__ as __all__
