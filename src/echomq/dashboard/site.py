"""The core of the dashboard, which turns a `Request` into a `Response` independently of any web server."""

from __future__ import annotations

import time
from contextlib import nullcontext, suppress
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Final

from echomq.api import EchoMQ
from echomq.app.inspect.signal_sending import NotTakenError
from echomq.dashboard import actions
from echomq.dashboard.filters import filter_form
from echomq.dashboard.layout import framed
from echomq.dashboard.markup import Html, html, join
from echomq.dashboard.page_context import FieldError, Mask, Page, Visit
from echomq.dashboard.page_parts import duration, empty, link, moment, note, sentence
from echomq.dashboard.read_cache import AWAY, Readings, StillReadingError, in_background
from echomq.dashboard.request_response import Request, Response
from echomq.dashboard.routes import PAGES
from echomq.helpers.text import counted, cut
from echomq.protocol.errors import EchoMQError, InvalidInputError, StateError
from echomq.times.milliseconds import instant

_SHOW_AGE_AFTER: Final = timedelta(seconds=5)


class Site:
    """Serves the dashboard's pages for one app. `respond` blocks, and may be called from many threads."""

    def __init__(self, mq: EchoMQ, *, mask: Mask | None = None, decode: bool = False) -> None:
        self._mq, self._mask, self._decode = mq, mask, decode
        self._readings = Readings()
        self._unfinished: dict[str, Visit] = {}

    def respond(self, request: Request) -> Response:
        """Render a page, or perform an action and redirect."""
        visit = Visit(
            request, self._mq, self._readings, self._mask, self._decode, patient=request.path.strip("/") not in PAGES
        )
        with self._readings.hurry() if visit.hurried else nullcontext():
            response = self._respond(visit, visit.path)
        if visit.late and visit.path in PAGES:
            self._warm_cache(visit, visit.path)
        return response

    def _respond(self, visit: Visit, path: str) -> Response:
        clock, message = Html(), visit.request.message
        try:
            if (page := _refusal(visit.request, path)) is None:
                if path not in PAGES:
                    visit.check_server()
                    if isinstance(answer := actions.respond(visit), Response):
                        return answer
                    page = answer
                clock = html("{}, by the server's clock", moment(instant(visit.now_ms)))
                page = page or _page_or_preview(visit, path)
        except StillReadingError:
            waiting = empty("Still reading from the server. The page will appear when it is ready.")
            page = Page(_title(path), waiting, live=False, placeholder=True)
        except (InvalidInputError, NotTakenError, StateError) as error:
            back = Html() if path in PAGES else link(actions.return_url(visit), "Go back")
            page = _problem(400, "Not possible", error, back)
        except AWAY as error:
            page = _problem(503, "No response from the server", error, live=path in PAGES)
        except EchoMQError as error:
            page = _problem(502, "The server refused the request", error, live=path in PAGES)
        notes = html('<p class="note said typed">{}</p>', message) if message else Html()
        age = timedelta(seconds=int(time.monotonic() - visit.read_at))
        notes += join(note(sentence(problem.headline), sentence(problem.detail)) for problem in visit.server_problems)
        if (away_since := self._readings.away_since) is not None:
            since = datetime.now(UTC) - timedelta(seconds=time.monotonic() - away_since)
            old = f" These numbers are {duration(age)} old. {sentence(self._readings.outage_reason)}"
            detail = html("It has not responded since {}.{}", moment(since), old if page.status == 200 else "")
            notes += note("The server is unreachable.", detail)
        elif page.status == 200 and visit.outdated and not page.placeholder:
            old = f"These numbers are up to {duration(age)} old, and may not show the latest changes."
            notes += html('<div id="reading">{}</div>', note("Still reading from the server.", old, bad=False))
        elif page.status == 200 and age >= _SHOW_AGE_AFTER:
            clock += html("; numbers up to {} old", duration(age))
        body = framed(visit, page, notes, clock).text.encode(errors="backslashreplace")
        return Response(page.status, body, message="" if message and not page.placeholder else None)

    def _warm_cache(self, visit: Visit, path: str) -> None:
        """Render the page in the background and discard it, so that the next request finds its data in the cache.

        The app's mask is not called.
        """
        mask: Mask | None = (lambda _name, _value: None) if self._mask else None
        again, address = Visit(visit.request, self._mq, self._readings, mask, patient=True), visit.here()

        def draw() -> None:
            try:
                with suppress(EchoMQError, StillReadingError, *AWAY):
                    PAGES[path](again)
            finally:
                del self._unfinished[address]

        if self._unfinished.setdefault(address, again) is again:
            in_background(draw)


def _page_or_preview(visit: Visit, path: str) -> Page:
    visit.count_queues()
    visit.read_server_problems()
    try:
        return PAGES[path](visit)
    except FieldError as error:
        visit.mistake = error
        return Page(_title(path), filter_form(visit), live=False, status=400)
    except StillReadingError:
        if not visit.hurried:
            raise
    preview = visit.as_preview()
    covers = (
        f"So far this page covers only {counted(len(preview.queues()), 'queue')}. The others will appear automatically."
    )
    page = PAGES[path](preview)
    body = note("Still reading from the server.", covers, bad=False) + page.body
    return replace(page, body=body, live=False, placeholder=True)


def _refusal(request: Request, path: str) -> Page | None:
    changes = path in ("ask", "act")
    if not changes and path not in PAGES:
        return _problem(404, "Not found", "there is no such page")
    if changes and not request.may_write:
        return _problem(403, "Read-only", "you have read-only access to this dashboard")
    if request.method == "POST" and not changes:
        return _problem(405, "Method not allowed", "pages are read with GET, and changes are made with POST")
    return None


def _title(path: str) -> str:
    return path.removesuffix("-info").capitalize() or "Overview"


def _problem(status: int, title: str, why: object, more: Html | None = None, *, live: bool = False) -> Page:
    return Page(title, join([empty(sentence(cut(str(why), 600))), more]), live=live, status=status)
