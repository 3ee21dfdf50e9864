"""Builds the options that `admission.admit_many` takes for each job."""

from __future__ import annotations

from typing import Any

import msgspec

from echomq.protocol.verbs.admission import options_of


def packed_options(**options: Any) -> bytes:
    """Return the result of `options_of`, encoded as JSON."""
    return msgspec.json.encode(options_of(**options))
