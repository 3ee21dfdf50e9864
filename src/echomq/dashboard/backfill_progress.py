"""The section of a schedule's page that shows the latest outcome of each time that its backfills have covered."""

from __future__ import annotations

from collections import Counter
from typing import Final, NamedTuple

from echomq.app.inspect.error_parts import headline
from echomq.dashboard.markup import Html, html
from echomq.dashboard.page_context import Visit
from echomq.dashboard.page_parts import below, dot, link, moment, section, table
from echomq.helpers.text import counted
from echomq.protocol.call import Plan
from echomq.protocol.replies import State
from echomq.protocol.verbs import backfills
from echomq.protocol.verbs.backfills import BackfilledRun
from echomq.protocol.views import job_view
from echomq.times.milliseconds import instant

_SHOWN: Final = 20
_ENDS: Final = {State.COMPLETED: "completed", State.ABSENT: "completed or deleted", State.DEAD: "dead"}


class Progress(NamedTuple):
    """How many times are in each state, and the runs to list, each with its latest error."""

    counts: Counter[State]
    shown: dict[BackfilledRun, str]


def read(queue: str, name: str) -> Plan[Progress | None]:
    """Read a schedule's backfills, or return None if it has none. Dead runs are listed first, then unfinished ones."""
    if not (runs := (yield from backfills.runs(queue, name))):
        return None
    shown = sorted(runs, key=lambda run: (run.state is not State.DEAD, run.state in _ENDS))[:_SHOWN]
    errors = [headline(job.last_error) for job in (yield job_view.jobs(queue, [run.id for run in shown]))]
    return Progress(Counter(run.state for run in runs), dict(zip(shown, errors, strict=True)))


def drawn(visit: Visit, queue: str, lane: str, progress: Progress) -> Html:
    """Render the section."""
    counts, total = progress.counts, progress.counts.total()
    left = total - sum(counts[state] for state in _ENDS)
    parts = [f"{counts[state]:,} {word}" for state, word in _ENDS.items() if counts[state]]
    parts += [f"{left:,} left, {counts[State.ACTIVE]:,} running"] if left else []
    cut = f" Only {_SHOWN} are listed: dead ones first, then unfinished ones." if total > _SHOWN else None
    rows = {
        run.slot_ms: [
            link(visit.url("job", queue=queue, id=run.id), moment(instant(run.slot_ms))) + below(error),
            dot("gone" if run.state is State.ABSENT else run.state.value),
        ]
        for run, error in progress.shown.items()
    }
    body = html('<p class="lead">{}: {}.{}</p>', counted(total, "time"), ", ".join(parts), cut)
    body += table("Backfilled times", {"Time": "name", "Latest run": "n"}, rows)
    return section("Backfill", body, link(visit.url("lanes", queue=queue, lane=lane), "Show lane") if left else None)
