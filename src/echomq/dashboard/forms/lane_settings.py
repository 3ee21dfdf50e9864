"""The forms and actions for setting a lane's concurrency limit or rate, and for pausing it temporarily."""

from __future__ import annotations

import math
from typing import Final

from echomq.dashboard.markup import Html, html
from echomq.dashboard.page_context import Visit
from echomq.identity.times import parse_duration
from echomq.protocol.call import Call
from echomq.protocol.errors import InvalidInputError
from echomq.protocol.verbs import lanes

ACTIONS: Final = ("limit-lane", "rate-lane", "pause_for-lane")
FIELDS: Final = ("limit", "rate", "exempt", "span")


def question(visit: Visit, name: str) -> tuple[str, Html, str, Html]:
    """Return the form's title, its input field, the label of its main button, and any additional button."""
    if (do := visit.param("do")) == "pause_for-lane":
        text = html(
            "<p>No job in this lane will start during the pause. The lane then resumes "
            "automatically.</p><label><span>Duration, such as 30s, "
            '5m or 1h30m</span><input name="span" required autofocus></label>'
        )
        return f"Pause {name} temporarily", text, "Pause the lane", Html()
    if do == "limit-lane":
        title, word = f"Limit {name}", "limit"
        text = html(
            "<p>The maximum number of jobs in this lane that run at once, across all workers.</p>"
            '<label><span>Jobs at once</span><input name="limit" type="number" min="1" value="{}" autofocus></label>',
            visit.param("was"),
        )
    else:
        title, word = f"Set the rate of {name}", "rate"
        text = html(
            "<p>The maximum number of jobs in this lane started per period, across all workers.</p>"
            '<label><span>Rate, such as 10/s or 100/1m</span><input name="rate" value="{}" autofocus></label>',
            visit.param("was"),
        )
    text += html(
        '<p class="soft">Leave this empty to use the {0} set in code, if any. An exempt lane has no {0} at all.</p>',
        word,
    )
    return (
        title,
        text,
        f"Set the {word}",
        html('<button name="exempt" value="1" formnovalidate>Exempt the lane</button>'),
    )


def change(visit: Visit, queue: str, lane_id: str) -> Call[None]:
    """Return the call that applies the submitted form."""
    do, exempt = visit.param("do"), visit.param("exempt")
    if do == "limit-lane":
        return lanes.limit(queue, lane_id, math.inf if exempt else visit.number("limit"))
    if do == "rate-lane":
        return lanes.rate(queue, lane_id, math.inf if exempt else visit.param("rate").strip() or None)
    if not (span_ms := parse_duration("the pause", visit.param("span").strip())):
        raise InvalidInputError("the pause must be at least 1ms long")
    return lanes.pause_for(queue, lane_id, span_ms)
