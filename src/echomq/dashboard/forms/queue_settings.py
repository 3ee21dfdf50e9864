"""The table of a queue's limits, and the form and action for changing one of them."""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta
from typing import Any, Final, NamedTuple

from echomq.app.inspect.operator_actions.settings import dead_to_delete
from echomq.app.inspect.queues import QueueInfo, queue_info
from echomq.dashboard import page_parts, shared_reads
from echomq.dashboard.forms.fields import Field, duration_ms, whole_number
from echomq.dashboard.forms.question import Question, Report
from echomq.dashboard.markup import Html, html
from echomq.dashboard.page_context import Visit
from echomq.dashboard.page_parts import short
from echomq.helpers.text import counted
from echomq.protocol.errors import InvalidInputError
from echomq.protocol.views import queue_view
from echomq.times.milliseconds import MS, format_duration, parse_duration, parse_rate


class _Limit(NamedTuple):
    name: str
    meaning: str
    field: Field


_LIMITS: Final = {
    "ceiling": _Limit(
        "Ceiling", "The maximum number of jobs that run at once, across all workers.", Field("value", "Jobs at once")
    ),
    "rate": _Limit(
        "Rate",
        "The maximum number of jobs started per period, across all workers.",
        Field("value", "Rate", ", such as 10/s or 100/1m"),
    ),
    "keep_dead": _Limit(
        "Keep dead",
        "The maximum number of dead jobs to keep. Workers delete the oldest first.",
        Field("value", "Dead jobs to keep"),
    ),
    "keep_dead_for": _Limit(
        "Keep dead for",
        "How long dead jobs are kept. The default deletes only cancelled and expired jobs, after 30 days.",
        Field("value", "Duration", ", such as 12h or 7d, or default"),
    ),
    "keep_completed": _Limit(
        "Keep completed",
        "The maximum number of completed jobs to list. The rest keep only their results.",
        Field("value", "Completed jobs to list"),
    ),
}
"""The limits that can be edited, keyed by their names in `QueueInfo` and `Queue.set`."""


def table(visit: Visit, queue: QueueInfo) -> Html:
    """Render the table of a queue's limits, with a Change button for each."""
    rows = {
        setting: [
            html("{}{}", limit.name, page_parts.below(limit.meaning)),
            _format_value(_current(queue, setting), ",") or html('<span class="soft">no limit</span>'),
            page_parts.button(visit, "Change", limit.name, "ask", "set-queue", queue=queue.name, setting=setting),
        ]
        for setting, limit in _LIMITS.items()
    }
    return page_parts.table("Limits", {"Limit": "name", "Value": "n", "Actions": "acts"}, rows)


def question(visit: Visit) -> Question:
    """Return the form for a limit, prefilled with its current value."""
    limit = _LIMITS[setting := _setting(visit)]
    field = limit.field.draw(visit, _format_value(_current(visit.mq.run(queue_info(visit.own_queue)), setting)))
    body = html('<p>{}</p>{}<p class="soft">Leave this empty for no limit.</p>', limit.meaning, field)
    return Question(f"{limit.name}, for queue {short(visit.own_queue)}", body, "Set the limit")


def confirmation(visit: Visit) -> Question | None:
    """Ask again if the submitted limit would delete jobs."""
    queue, setting, value = visit.own_queue, _setting(visit), _value(visit)
    if value in (None, "default") or not setting.startswith("keep_"):
        return None
    seen = visit.mq.run(queue_view.queue(queue))
    if setting == "keep_completed" and isinstance(value, int):
        count, kind, is_exact = seen.completed_kept - value, "completed job", True
        text = (
            f"lists {counted(seen.completed_kept, kind)}. "
            "With this limit, those closest to expiry will keep only their results"
        )
    else:
        change: dict[str, Any] = {"keep_dead_for_ms": value // MS} if isinstance(value, timedelta) else {setting: value}
        new = replace(seen.settings, **change)
        count, kind = visit.mq.run(dead_to_delete(queue, seen, new, shared_reads.SCAN)), "dead job"
        is_exact = new.keep_dead_for_ms is None or seen.dead <= shared_reads.SCAN
        text = (
            f"has {counted(seen.dead, kind)}. "
            "With this limit, workers will permanently delete the oldest, with their arguments, errors and logs"
        )
    jobs, body = ("" if is_exact else "up to ") + counted(count, kind), html("<p>Queue {} {}.</p>", short(queue), text)
    return Question(f"Delete {jobs}?", body, f"Set the limit and delete {jobs}", is_risky=True) if count > 0 else None


def perform(visit: Visit) -> Report:
    """Set the limit to the submitted value, or remove the limit if the value is empty."""
    setting, value = _setting(visit), _value(visit)
    given: dict[str, Any] = {setting: "none" if value is None else value}
    visit.mq.queue(visit.own_queue).set(**given)
    later = (
        " While the queue has a worker, it deletes the excess within about 30 seconds." if visit.param("sure") else ""
    )
    return Report(1, f"Changed the limit “{_LIMITS[setting].name}” of the queue {short(visit.own_queue)}.{later}")


def _setting(visit: Visit) -> str:
    if (setting := visit.param("setting")) not in _LIMITS:
        raise InvalidInputError(f"unknown setting {setting!r:.60}; the settings are: {', '.join(_LIMITS)}")
    return setting


def _value(visit: Visit) -> int | str | timedelta | None:
    def parse(label: str, text: str) -> int | str | timedelta | None:
        if text in ("", "none", "no limit"):
            return None
        if setting == "keep_dead_for":
            return text if text == "default" else duration_ms(label, text) * MS
        if setting == "rate":
            parse_rate(text, label)
            return text
        return whole_number(label, text, least=1 if setting == "ceiling" else 0)

    if not visit.values("value"):
        raise InvalidInputError("the parameter value is missing: pass a limit, or an empty value for no limit")
    return _LIMITS[setting := _setting(visit)].field.read(visit, parse)


def _current(queue: QueueInfo, setting: str) -> int | str | timedelta | None:
    return "default" if setting == "keep_dead_for" and queue.keep_cancelled_for else getattr(queue, setting)


def _format_value(value: int | str | timedelta | None, separator: str = "") -> str:
    if isinstance(value, timedelta):
        # `format_duration` keeps only two units. Fall back to ms if that loses precision, so that resubmitting the form
        # does not change the value.
        text = format_duration(ms := value // MS)
        return text if parse_duration("", text) == ms else f"{ms}ms"
    return format(value, separator) if isinstance(value, int) else value or ""
