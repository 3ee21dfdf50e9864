"""Send a job a signal, with a value that the visitor writes as JSON."""

from __future__ import annotations

from collections.abc import Generator
from contextlib import contextmanager
from typing import Final

from echomq.app.inspect.signal_sending import NotTakenError, Sending, sending
from echomq.dashboard.markup import Html, html, join
from echomq.dashboard.page_context import Visit
from echomq.dashboard.page_parts import note, sentence
from echomq.identity.text import cut
from echomq.protocol.errors import InvalidInputError

ACTION: Final = "signal"


def form(visit: Visit, mistake: str | None = None) -> Html:
    """Return the form field for the signal's value, preceded by an error message if the submitted value was invalid."""
    found = _sending(visit)
    parts = (
        mistake and note("Nothing was sent.", sentence(mistake)),
        found.unchecked and note("Unknown type.", found.unchecked, bad=False),
        html(
            "<p>A job accepts only the first value sent for a signal. {}</p>",
            found.not_awaited or "The job will continue with this value immediately.",
        ),
        html("<p>Type: <code>{}</code></p>", cut(found.type_words, 600)) if found.is_checked else None,
    )
    return join(parts) + html(
        '<label><span>Value, as JSON</span><textarea name="json" rows="6" spellcheck="false" required autofocus>{}'
        "</textarea></label>",
        _value(visit),
    )


def mistake(visit: Visit) -> str | None:
    """Return the error message for the submitted value, or None if the value is valid."""
    found = _sending(visit)
    try:
        found.encoded(_value(visit))
    except InvalidInputError as error:
        return cut(str(error), 600)
    return None


def send(visit: Visit) -> None:
    """Send the signal. If the job does not accept it, raise `InvalidInputError` with the reason."""
    found = _sending(visit)
    with _as_bad_request():
        visit.mq.run(found.send(found.encoded(_value(visit))))


def _value(visit: Visit) -> str:
    """Return the submitted JSON value, which must be kept out of logs.

    It is never read from the URL, since URLs get logged. Its field is not named `value`, because the action log records
    that field for queue settings.
    """
    return next(iter(visit.request.form.get("json", ())), "")


def _sending(visit: Visit) -> Sending:
    mq, queue = visit.mq, visit.mq.queue_name(visit.param("queue"))
    with _as_bad_request():
        return mq.run(sending(queue, visit.param("id"), visit.param("signal"), mq.codecs, mq.max_payload))


@contextmanager
def _as_bad_request() -> Generator[None]:
    """Turn `NotTakenError` into `InvalidInputError`, since the dashboard reports other errors as server failures."""
    try:
        yield
    except NotTakenError as error:
        raise InvalidInputError(str(error)) from None
