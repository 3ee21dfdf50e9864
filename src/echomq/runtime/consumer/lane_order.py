"""Determines whether a job is in an ordered lane, which must wait while the job is retried or delayed (protocol §6).

This module decodes the payload itself, because a consumer also delays jobs that no handler has seen.
"""

from __future__ import annotations

from typing import Final

import msgspec

from echomq.protocol.replies import Claimed


class _Envelope(msgspec.Struct):
    lane_ordered: bool | None = None


_decode: Final = msgspec.json.Decoder(_Envelope).decode


def is_ordered(job: Claimed) -> bool:
    """Whether the job has a lane, and an envelope with `lane_ordered`."""
    try:
        return bool(job.group and b'"lane_ordered"' in job.payload and _decode(job.payload).lane_ordered)
    except msgspec.MsgspecError, UnicodeDecodeError, RecursionError:
        return False
