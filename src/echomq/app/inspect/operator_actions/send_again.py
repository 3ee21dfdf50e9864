"""Send a completed job again, as a new job with the same call."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Any, Final

import msgspec

from echomq.app.inspect.overview import envelope_of
from echomq.app.payload.encoding import Envelope
from echomq.identity import mint
from echomq.protocol.call import Call, Plan
from echomq.protocol.errors import StateError
from echomq.protocol.keys import keys
from echomq.protocol.replies import State
from echomq.protocol.verbs import admission
from echomq.protocol.views.job_details import JobDetails, details
from echomq.protocol.views.job_view import JobView
from echomq.protocol.views.queue_view import text_or_none

COPIED: Final = frozenset(
    ("v", "job", "args", "kwargs", "unset", "codec", "body", "max_attempts", "timeout_ms", "result_ttl_ms", "meta")
) | {"on_success", "on_failure", "send_on_dead", "on_dead", "callbacks", "lane_ordered", "during"}
"""The envelope fields to copy: the call, and the options that `client/send_options.py` marks with `Use.COPY`."""
_TIMING_OPTIONS: Final = ("in", "at", "expires_in")
"""The timing options that are not copied, because a copy is due at once."""


def why_not(seen: JobDetails) -> str | None:
    """Return the reason why a job cannot be sent again, or None if it can."""
    job = seen.job
    if job.state is State.ABSENT:
        return "it no longer exists"
    if job.state is not State.COMPLETED:
        return f"it is {job.state.value}, not completed"
    if not isinstance(call := envelope_of(job.payload), Envelope):
        return "its arguments were not kept, because keep_info=True was not set"
    if call.takes:
        return "its arguments were the results of its children: send the flow again"
    return None


def can_send_again(queue: str, job_id: str) -> Plan[bool]:
    """Return whether `send_again` would work now."""
    return why_not((yield details(queue, job_id, logs=1, children=1, whole=True))) is None


def send_again(queue: str, job_id: str, jobs: Mapping[str, Any]) -> Plan[str]:
    """Send a copy of a completed job, and return the copy's id. Raises `StateError` if that is impossible.

    `jobs` are the app's job functions by name, from which the copy takes its current `lane_limit` and `lane_rate`. The
    stored arguments are passed on unchanged, so this needs no codec and never exposes them.
    """
    seen: JobDetails = yield details(queue, job_id, logs=1, children=1, whole=True)
    if why := why_not(seen):
        raise StateError(f"job {job_id} of queue {queue} cannot be sent again: {why}", reply="")
    job, call = seen.job, envelope_of(seen.job.payload)
    assert isinstance(call, Envelope)
    stored = msgspec.json.decode(job.payload, type=dict[str, msgspec.Raw])
    payload = msgspec.json.encode({name: value for name, value in stored.items() if name in COPIED})
    options = {name: value for name, value in job.options.items() if name not in _TIMING_OPTIONS}
    if job.lane_id:
        # Read the lane's limits from the server even if the job's definition will supply them. Copies that are sent
        # concurrently to one lane then make the same number of round trips, and so stay in order.
        current_rule = yield from lane_rule_of(job)
        rule = jobs[call.job].defaults.sends.lane_rule if call.job in jobs else current_rule
        options |= {"lane": job.lane_name or "", "lane_rule": rule or ""}
    admit = partial(admission.admit_with, queue, payload=payload, options=options)
    return (yield from admission.admit_fresh(f"the copy of job {job_id}", mint, admit)).id


def lane_rule_of(job: JobView) -> Plan[str | None]:
    """Return the lane limits for a copy of a job whose code is unknown.

    These are the lane's current limits, or else the limits that the job ran under.
    """
    names = (keys(job.queue).lanes_rules,)
    current_rule = yield Call("lane rule", names, (job.lane_id or "",), text_or_none, command="HGET", subject=job.queue)
    return current_rule or job.options.get("lane_rule")
