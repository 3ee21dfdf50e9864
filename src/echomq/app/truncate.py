"""Now in `identity/text.py`."""

from echomq.identity.text import cut

__all__ = ["cut"]
