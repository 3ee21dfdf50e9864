"""What has become of a schedule's last runs."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace

from echomq.app.inspect.jobs import JobInfo, info_of_details
from echomq.identity.times import instant
from echomq.protocol.call import Plan
from echomq.protocol.composition import one, or_refusal, together
from echomq.protocol.replies import State
from echomq.protocol.verbs import metrics
from echomq.protocol.views.job_details import details
from echomq.protocol.views.queue_view import minted_ms


def last_runs(queue: str, ids: Iterable[str | None]) -> Plan[list[JobInfo]]:
    """Describe the runs with these ids, without their results. Of one that has left nothing, the id tells the time."""
    return together(_run(queue, each) for each in ids if each and each.startswith("JOB") and minted_ms(each))


def _run(queue: str, job_id: str) -> Plan[JobInfo]:
    info = yield from info_of_details((yield details(queue, job_id, logs=1, children=1)))
    return replace(info, enqueued=instant(minted_ms(job_id)))


def dead_runs(runs: Sequence[tuple[str, str]]) -> Plan[set[str]]:
    """Return the ids of those runs, given by queue and id, that are dead."""
    states = yield from together(or_refusal(one(metrics.state(*run))) for run in runs)
    return {job_id for (_, job_id), state in zip(runs, states, strict=True) if state is State.DEAD}
