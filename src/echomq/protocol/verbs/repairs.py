"""Calls for an operator's action on jobs that were seen earlier, and may have changed since (protocol §5)."""

from __future__ import annotations

from typing import Final, cast

from msgspec.structs import replace

from echomq.protocol.call import Call, Reply
from echomq.protocol.keys import keys
from echomq.protocol.replies import as_flag
from echomq.protocol.scripts import script
from echomq.protocol.validation import check_job
from echomq.protocol.verbs import admin

_RUN_NOW: Final = script("run_now")


def run_now(queue: str, job_id: str, ended_claims: int) -> Call[bool]:
    """Make a job due now, and return whether it was moved. A wait that began after `ended_claims` claims is kept."""
    names = (keys(queue).job(check_job(job_id)),)
    return Call("run now", names, (job_id, ended_claims), as_flag, _RUN_NOW, subject=job_id)


def cancel(queue: str, job_id: str, reason: str) -> Call[bool]:
    """Like `admin.cancel_job`, but return whether the call changed the job, which it does not for a withdrawn one."""

    def decode(reply: Reply) -> bool:
        return reply in (admin.BURIED, admin.Cancellation.REQUESTED.encode())

    return replace(cast("Call[bool]", admin.cancel_job(queue, job_id, reason=reason)), decode=decode)
