"""Makes a waiting job die outside a run, so that a worker owes it its `on_dead` callback."""

from __future__ import annotations

from msgspec.structs import replace

from echomq import admin


def kill(queue: str, job_id: str):
    """Return a call that ends the job as a last stall would: a cancel with another reason, which needs no claim."""
    return replace(admin.cancel_job(queue, job_id), args=(job_id, b"stalled"))
