"""The filter form above a page's list. If one of its values is wrong, the page consists of only this form."""

from __future__ import annotations

from echomq.app.inspect.searching.time_range import ANY_TIME
from echomq.dashboard.forms.fields import Field
from echomq.dashboard.job_filter import SINCE, UNTIL, WAITS_FOR, chosen_times
from echomq.dashboard.markup import Html, html, join
from echomq.dashboard.page_context import Visit
from echomq.dashboard.page_parts import hidden
from echomq.times.milliseconds import utc_datetime


def filter_form(visit: Visit) -> Html:
    """Render the form of the requested page. Hidden fields keep its other parameters, except the page number."""
    queue, lane = Field("queue", "Queue", suggestions=visit.queues()), Field("lane", "Lane")
    text, name = Field("text", "Text", ", or an argument such as order_id=17"), Field("name", "Job name")
    fields = {
        "jobs": (text, queue, name._replace(suggestions=sorted(visit.mq.jobs)), lane, WAITS_FOR, SINCE, UNTIL),
        "failures": (Field("error", "Error type or message"), queue, SINCE, UNTIL),
        "lanes": (lane, queue),
        "schedules": (Field("name", "Schedule or job"), queue),
    }.get(visit.path, (queue,))
    others = visit.params().keys() - {"page", "after", "tz", *(field.name for field in fields)}
    return html(
        '<form id="filter" class="filter" role="search">{}{}{}<button>Filter</button></form>',
        join(field.draw(visit) for field in fields),
        hidden((name, visit.param(name)) for name in sorted(others)),
        _zone_field(visit) if SINCE in fields else None,
    )


def _zone_field(visit: Visit) -> Html:
    """Render the zone of the filter's times, and those times in UTC.

    dash.js replaces the zone with the reader's. If the two differ, it puts these texts into the fields, so that only
    newly typed times are read in the reader's zone.
    """
    times = ANY_TIME if visit.mistake else chosen_times(visit)
    ends = (end and not end.ago and utc_datetime(end.ms) for end in (times.since, times.until))
    texts = (f"{at:%Y-%m-%d %H:%M:%S.%f}"[:-3].removesuffix(".000") + " UTC" if at else "" for at in ends)
    return html('<input type="hidden" name="tz" value="{}" data-since="{}" data-until="{}">', visit.param("tz"), *texts)
