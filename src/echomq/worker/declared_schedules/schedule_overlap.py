"""Makes `overlap` and `after_end` account for a run that a moved schedule left in its old queue (protocol §9).

A script cannot read another queue, so it cannot check that run itself. Instead the run's job id is stored with the
schedule, and workers check the job regularly and record whether it is still unfinished.
"""

from __future__ import annotations

from typing import Final

from echomq.identity.errors import InvalidInputError
from echomq.protocol.call import Plan
from echomq.protocol.replies import State
from echomq.protocol.stored_schedules import StoredSchedule, update
from echomq.protocol.verbs import admin
from echomq.worker.declared_schedules.schedule_declarers import live_workers

_CONFIRMED_MS: Final = 60_000
_MAY_BE_UNFINISHED: Final = ("former_id", "other_ids", "last_id")
"""The fields of a schedule with the ids of the runs that `overlap` and `after_end` wait for."""
_UNFINISHED: Final = (State.PENDING, State.SCHEDULED, State.ACTIVE, State.AWAITING_CHILDREN)


def left_behind(stored: StoredSchedule, queue: str) -> Plan[dict[str, str]]:
    """Return the hash fields to write when a schedule moves to `queue`.

    If a run of the schedule is still unfinished in the old queue, the fields identify that job.
    """
    if queue == stored.place.queue:
        return {}
    fields: dict[str, str] = dict.fromkeys((*_MAY_BE_UNFINISHED, "earlier_ids"), "")  # ids of the old queue
    for job_id in " ".join(map(stored.text, _MAY_BE_UNFINISHED)).split():
        if (yield from _may_run(stored.place.queue, job_id)):
            return fields | {"left_queue": stored.place.queue, "left_id": job_id} | _confirmed(stored)
    return fields


def check_left_behind(stored: StoredSchedule) -> Plan[None]:
    """Confirm that a schedule's run in its old queue is still unfinished, or unblock the schedule if it has ended."""
    queue, job_id = stored.text("left_queue"), stored.text("left_id")
    if not job_id:
        return
    is_waiting = stored.record.history.waits_for == job_id and stored.record.next_ms is not None
    if (yield from _may_run(queue, job_id)):
        yield update(stored, _confirmed(stored))
        if is_waiting and stored.text("overlap") == "cancel":
            yield admin.cancel_job(queue, job_id, reason="its schedule is due again")
    else:
        cleared = {"left_queue": "", "left_id": "", "left_until_ms": ""}
        yield update(stored, cleared, stored.now_ms if is_waiting else None)


def _confirmed(stored: StoredSchedule) -> dict[str, str]:
    return {"left_until_ms": str(stored.now_ms + _CONFIRMED_MS)}


def _may_run(queue: str, job_id: str) -> Plan[bool]:
    """Whether a job is running or will run.

    A job that waits in a queue without workers doesn't count, because it would block its schedule forever.
    """
    from echomq.protocol.views import job_details  # lazy import, so that workers start faster

    try:
        call = job_details.details(queue, job_id, logs=1, children=1)
    except InvalidInputError:  # not a valid job id, so there was no such run
        return False
    details: job_details.JobDetails = yield call
    job = details.job
    if job.state is State.ACTIVE and (job.at_ms or 0) > job.now_ms:
        return True
    return job.state in _UNFINISHED and bool((yield from live_workers(queue)))
