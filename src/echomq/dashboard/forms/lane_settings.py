"""The forms and actions for setting a lane's concurrency limit or rate, and for pausing it temporarily."""

from __future__ import annotations

import math
from typing import Final

from echomq.dashboard.forms.fields import Field, duration_ms, whole_number
from echomq.dashboard.forms.question import Question, Report
from echomq.dashboard.markup import html
from echomq.dashboard.page_context import Visit
from echomq.dashboard.page_parts import short
from echomq.protocol.errors import InvalidInputError
from echomq.protocol.lane_rules import stored_rate
from echomq.protocol.verbs import lanes
from echomq.times.milliseconds import format_duration

_LIMIT: Final = Field("limit", "Jobs at once")
_RATE: Final = Field("rate", "Rate", ", such as 10/s or 100/1m")
_SPAN: Final = Field("span", "Duration", ", such as 30s, 5m or 1h 30m")


def limit_question(visit: Visit) -> Question:
    return _question(visit, "Limit", "that run at once", _LIMIT)


def rate_question(visit: Visit) -> Question:
    return _question(visit, "Set the rate of", "started per period", _RATE)


def pause_question(visit: Visit) -> Question:
    text = html("<p>No job in this lane will start during the pause. The lane then resumes automatically.</p>")
    return Question(f"Pause {short(visit.param('name'))} temporarily", text + _SPAN.draw(visit), "Pause the lane")


def set_limit(visit: Visit) -> Report:
    limit = math.inf if visit.param("exempt") else _LIMIT.read(visit, whole_number)
    visit.mq.run(lanes.limit(visit.own_queue, visit.param("lane"), limit))
    return Report(1, f"Changed the concurrency limit of {visit.subject('lane')}.")


def set_rate(visit: Visit) -> Report:
    rate = math.inf if visit.param("exempt") else _RATE.read(visit, _checked_rate)
    visit.mq.run(lanes.rate(visit.own_queue, visit.param("lane"), rate))
    return Report(1, f"Changed the rate of {visit.subject('lane')}.")


def pause(visit: Visit) -> Report:
    span_ms = _SPAN.read(visit, duration_ms)
    visit.mq.run(lanes.pause_for(visit.own_queue, visit.param("lane"), span_ms))
    return Report(1, f"Paused {visit.subject('lane')} for {format_duration(span_ms)}. Any longer pause still applies.")


def _checked_rate(label: str, text: str) -> str:
    try:
        stored_rate(label, text := text or "none")
    except InvalidInputError as error:  # for a lane, "none" returns to the rate of its jobs
        raise InvalidInputError(str(error).removesuffix(", or none for no limit")) from None
    return text


def _question(visit: Visit, title: str, meaning: str, field: Field) -> Question:
    body = html(
        '<p>The maximum number of jobs in this lane {0}, across all workers.</p>{1}<p class="soft">Leave this empty to '
        "use the {2} that the jobs were sent with, if any. An exempt lane has no {2} at all.</p>",
        meaning,
        field.draw(visit),
        field.name,
    )
    exempt = html('<button name="exempt" value="1">Exempt the lane</button>')
    return Question(f"{title} {short(visit.param('name'))}", body, f"Set the {field.name}", other=exempt)
