"""Send a job a signal, with a value that the visitor writes as JSON."""

from __future__ import annotations

from typing import Final

from echomq.app.inspect.signal_sending import NotTakenError, Sending, sending
from echomq.dashboard.forms.fields import Field
from echomq.dashboard.forms.question import Question, Report
from echomq.dashboard.markup import html, join
from echomq.dashboard.page_context import Visit
from echomq.dashboard.page_parts import note, short
from echomq.helpers.text import cut
from echomq.protocol.replies import State

_VALUE: Final = Field("json", "Value", ", as JSON", rows=6)
"""It is not named `value`, because the log of actions records that field."""


def question(visit: Visit) -> Question:
    found = _sending(visit)
    parts = (
        found.unchecked and note("Unknown type.", found.unchecked, bad=False),
        html(
            "<p>A job accepts only the first value sent for a signal. {}</p>",
            found.not_awaited or "The job will continue with this value immediately.",
        ),
        html("<p>Type: <code>{}</code></p>", cut(found.type_words, 600)) if found.is_checked else None,
        _VALUE.draw(visit),
    )
    return Question(f"Send the signal {short(found.name)}", join(parts), "Send the signal")


def perform(visit: Visit) -> Report:
    found = _sending(visit)
    visit.mq.run(found.send(_VALUE.read(visit, lambda _, text: found.encoded(text))))
    return Report(1, f"Sent the signal {short(found.name)} to {visit.subject('job', found.job.id)}.")


def _sending(visit: Visit) -> Sending:
    mq = visit.mq
    found = mq.run(sending(visit.own_queue, visit.param("id"), visit.param("signal"), mq.codecs, mq.max_payload))
    if found.job.state is State.DEAD:
        raise NotTakenError(found.job.id, found.name, "it is dead, so retry it first")
    return found
