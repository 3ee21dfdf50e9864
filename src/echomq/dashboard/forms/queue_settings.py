"""The table of a queue's limits, and the form and action for changing one of them."""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta
from typing import Any, Final, NamedTuple

from echomq.app.inspect.changes.settings import dead_to_delete
from echomq.app.inspect.queues import QueueInfo, queue_info
from echomq.dashboard import page_parts, shared_reads
from echomq.dashboard.markup import Html, html
from echomq.dashboard.page_context import Visit
from echomq.dashboard.page_parts import short
from echomq.identity.text import counted
from echomq.identity.times import MS, format_duration, parse_duration
from echomq.protocol.errors import InvalidInputError
from echomq.protocol.views import queue_view

ACTION: Final = "set-queue"
FIELDS: Final = ("setting", "value")


class _Limit(NamedTuple):
    name: str
    meaning: str
    field: str


_LIMITS: Final = {
    "ceiling": _Limit("Ceiling", "The maximum number of jobs that run at once, across all workers.", "Jobs at once"),
    "rate": _Limit(
        "Rate", "The maximum number of jobs started per period, across all workers.", "Rate, such as 10/s or 100/1m"
    ),
    "keep_dead": _Limit(
        "Keep dead", "The maximum number of dead jobs to keep. Workers delete the oldest first.", "Dead jobs to keep"
    ),
    "keep_dead_for": _Limit(
        "Keep dead for",
        "How long dead jobs are kept. The default deletes only cancelled and expired jobs, after 30 days.",
        "Duration, such as 12h or 7d, or default",
    ),
    "keep_completed": _Limit(
        "Keep completed",
        "The maximum number of completed jobs to list. The rest keep only their results.",
        "Completed jobs to list",
    ),
}
"""The limits that can be edited, keyed by their names in `QueueInfo` and `Queue.set`."""


def table(visit: Visit, queue: QueueInfo) -> Html:
    """Render the table of a queue's limits, with a Change button for each."""
    rows = {
        setting: [
            html("{}{}", limit.name, page_parts.below(limit.meaning)),
            _format_value(_current(queue, setting), ",") or html('<span class="soft">no limit</span>'),
            page_parts.button(visit, "Change", limit.name, "ask", ACTION, queue=queue.name, setting=setting),
        ]
        for setting, limit in _LIMITS.items()
    }
    return page_parts.table("Limits", {"Limit": "name", "Value": "n", "Actions": "acts"}, rows)


def question(visit: Visit) -> tuple[str, Html]:
    """Return the title of the form for a limit, and its input field prefilled with the current value."""
    queue, setting = _queue_and_setting(visit)
    limit = _LIMITS[setting]
    return f"{limit.name}, for queue {short(queue)}", html(
        '<p>{}</p><label><span>{}</span><input name="value" value="{}" autofocus></label>'
        '<p class="soft">Leave this empty for no limit.</p>',
        limit.meaning,
        limit.field,
        _format_value(_current(visit.mq.run(queue_info(queue)), setting)),
    )


def warning(visit: Visit) -> tuple[str, Html] | None:
    """Ask for confirmation if the submitted limit would delete jobs.

    Return the number of jobs as a phrase, and the warning with hidden fields that resubmit the value. Return None if no
    jobs would be deleted, or if the user has already confirmed.
    """
    (queue, setting), value = _queue_and_setting(visit), _value(visit)
    if (
        visit.param("sure")
        or value in (None, "default")
        or setting not in ("keep_dead", "keep_dead_for", "keep_completed")
    ):
        return None
    seen = visit.mq.run(queue_view.queue(queue))
    sure = html(
        '<input type="hidden" name="value" value="{}"><input type="hidden" name="sure" value="1">', visit.param("value")
    )
    if setting == "keep_completed" and isinstance(value, int):
        text = html(
            "<p>Queue {} lists {}. With this limit, those closest to expiry will keep only their results.</p>{}",
            short(queue),
            counted(seen.completed_kept, "completed job"),
            sure,
        )
        return (counted(seen.completed_kept - value, "completed job"), text) if seen.completed_kept > value else None
    change: dict[str, Any] = {"keep_dead_for_ms": value // MS} if isinstance(value, timedelta) else {setting: value}
    new = replace(seen.settings, **change)
    if not (count := visit.mq.run(dead_to_delete(queue, seen, new, shared_reads.SCAN))):
        return None
    is_exact = new.keep_dead_for_ms is None or seen.dead <= shared_reads.SCAN
    return ("" if is_exact else "up to ") + counted(count, "dead job"), html(
        "<p>Queue {} has {}. "
        "With this limit, workers will permanently delete the oldest, with their arguments, errors and logs.</p>{}",
        short(queue),
        counted(seen.dead, "dead job"),
        sure,
    )


def change(visit: Visit) -> None:
    """Set the limit to the submitted value, or remove the limit if the value is empty."""
    (queue, setting), value = _queue_and_setting(visit), _value(visit)
    given: dict[str, Any] = {setting: "none" if value is None else value}
    visit.mq.queue(queue).set(**given)


def _queue_and_setting(visit: Visit) -> tuple[str, str]:
    if (setting := visit.param("setting")) not in _LIMITS:
        raise InvalidInputError(f"unknown setting {setting!r:.60}; the settings are: {', '.join(_LIMITS)}")
    return visit.mq.queue_name(visit.param("queue")), setting


def _value(visit: Visit) -> int | str | timedelta | None:
    if not visit.values("value"):
        raise InvalidInputError("the parameter value is missing: pass a limit, or an empty value for no limit")
    text, setting = visit.param("value").strip(), visit.param("setting")
    if text in ("", "none"):
        return None
    if setting == "keep_dead_for":
        return text if text == "default" else parse_duration("the value", text.replace(" ", "")) * MS
    if setting != "rate" and not (text.isdecimal() and len(text) <= 15):
        raise InvalidInputError(f"the limit must be a whole number, or empty for no limit, not {text!r:.60}")
    return text if setting == "rate" else int(text)


def _current(queue: QueueInfo, setting: str) -> int | str | timedelta | None:
    return "default" if setting == "keep_dead_for" and queue.keep_cancelled_for else getattr(queue, setting)


def _format_value(value: int | str | timedelta | None, separator: str = "") -> str:
    if isinstance(value, timedelta):
        # `format_duration` keeps only two units. Fall back to ms if that loses precision, so that resubmitting the form
        # does not change the value.
        text = format_duration(ms := value // MS)
        return text if parse_duration("", text.replace(" ", "")) == ms else f"{ms}ms"
    return format(value, separator) if isinstance(value, int) else value or ""
