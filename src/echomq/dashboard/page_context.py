"""`Visit`: what a page is given. `Page`: what it gives back."""

from __future__ import annotations

import time
from collections.abc import Callable, Hashable, Sequence
from contextlib import nullcontext
from dataclasses import dataclass, field, replace
from typing import Any, Final, TypeAlias, TypeVar
from urllib.parse import quote, urlencode

from echomq.app.echomq import EchoMQ
from echomq.app.inspect.lanes import id_of_lane
from echomq.app.inspect.queue_names import all_queues, first_few, some_listed
from echomq.dashboard.markup import Html
from echomq.dashboard.read_cache import MANY_QUEUES, Readings, StillReadingError
from echomq.dashboard.request_response import Request
from echomq.protocol import discovery
from echomq.protocol.call import Plan
from echomq.protocol.composition import one
from echomq.protocol.errors import ConnectError, InvalidInputError
from echomq.protocol.limits import MAX_NAME, listed

T = TypeVar("T")

Mask: TypeAlias = Callable[[str, Any], object]

_PATIENCE_S: Final = 2.0
"""How long a page waits for its readings before it shows what it has."""
_HURRIED_S: Final = 0.015
"""The same for a page about so many queues that waiting would take seconds."""
_PREVIEW_S: Final = 0.075
"""The same for its preview, counted from the same start."""
_MENU_S: Final = 0.02
"""The same for the counts in the menu."""
_SEARCH_S: Final = 0.03
"""The same for a search, counted from when the page asks for it."""
_ANSWER_S: Final = 1.0
"""How long a change waits for a sign that the server is there."""


@dataclass(frozen=True, slots=True)
class Page:
    """What stands inside the frame."""

    title: str
    body: Html
    place: str | None = None
    """The path of the menu entry to mark, if it is not the page's own."""
    scripts: tuple[str, ...] = ()
    live: bool = True
    """Whether the browser refreshes it."""
    status: int = 200
    placeholder: bool = False
    """Whether it stands in for a page that is still being read."""
    growing: bool = False
    """Whether more of it is to come, so that a browser without scripts should load it again."""


@dataclass(slots=True)
class Visit:
    """One request, with the means to answer it."""

    request: Request
    mq: EchoMQ
    readings: Readings
    mask: Mask | None = None
    decode: bool = False
    read_at: float = field(default_factory=time.monotonic)
    """When the oldest reading on the page was taken."""
    patient: bool = False
    """Whether it waits for each reading, however long that takes."""
    preview: bool = False
    """Whether it covers only a few of very many queues, because the others are still being read."""
    wait_s: float | None = None
    """How long it waits for readings, if not as long as a page."""
    late: bool = False
    """Whether a reading did not come in time."""
    outdated: bool = False
    """Whether the page must say so."""
    _began: float = field(default_factory=time.monotonic)
    _now_ms: int | None = None

    def param(self, name: str, default: str = "") -> str:
        """Return a value from the form or the address."""
        return next(iter(self.values(name)), "") or default

    def values(self, name: str) -> Sequence[str]:
        """Return all values of a repeated field."""
        return self.request.form.get(name) or self.request.query.get(name, ())

    def number(self, name: str) -> int | None:
        """Return a whole number from the form or the address, or None if it is empty."""
        text = self.param(name)
        if text and not (text.isdecimal() and len(text) <= 15):
            raise InvalidInputError(f"{name} is {text!r:.60}: give a whole number, or leave it empty")
        return int(text) if text else None

    def params(self) -> dict[str, str]:
        """Return the address's values, without the report of the last action."""
        return {name: self.param(name) for name in self.request.query if name not in ("did", "n")}

    def here(self, **changes: object) -> str:
        """Return this page's address with some values changed."""
        return self.url(self.request.path.strip("/"), **{**self.params(), **changes})

    @property
    def queue(self) -> str | None:
        """The queue that the address names, always within the app's prefix."""
        return self.mq.queue_name(name) if (name := self.param("queue").strip()) else None

    def chosen_queues(self) -> tuple[str, ...]:
        """Return that queue, or all."""
        return (self.queue,) if self.queue else self.queues()

    def url(self, path: str, /, **query: object) -> str:
        """Return the address of a page, such as "jobs". Empty values are left out."""
        given = {name: _for_address(name, value) for name, value in query.items() if value not in (None, "")}
        tail = f"?{urlencode(given, doseq=True, errors='replace')}" if given else ""
        return f"{quote(self.request.prefix.rstrip('/'))}/{path}{tail}"

    def read(self, key: Hashable, plan: Callable[[], Plan[T]]) -> T:
        """Run a plan, or reuse what a recent visit read under the same key. Do not change the result."""
        with nullcontext() if self.patient else self.readings.awaited():
            value, at = self._get(("preview", key) if self.preview else key, plan)
        self.read_at = min(self.read_at, at)
        return value

    def read_if_ready(self, key: Hashable, plan: Callable[[], Plan[T]]) -> T | None:
        """Like `read`, for what takes too long for a page: return None until it has come."""
        brief = replace(self, wait_s=_HURRIED_S, _began=time.monotonic())
        try:
            return brief.read(key, plan)
        except StillReadingError:
            return None
        finally:
            self.read_at = brief.read_at

    def read_in_a_moment(self, key: Hashable, plan: Callable[[], Plan[T]]) -> T | None:
        """Like `read_if_ready`, but it returns None in place of what was read before a change, or long ago."""
        waited_s = _SEARCH_S if key in self.readings.under_way else 0  # an earlier request has had that moment
        brief = replace(self, wait_s=_SEARCH_S, outdated=False, _began=time.monotonic() - waited_s)
        try:
            value, at = brief._get(key, lambda: self.readings.behind_pages(plan()))  # noqa: SLF001  (of its own class)
        except StillReadingError:
            return None
        if brief.outdated:
            return None
        self.read_at = min(self.read_at, at)
        return value

    def as_preview(self) -> Visit:
        """Return a second try at the page, about a few queues."""
        return replace(self, preview=True, wait_s=_PREVIEW_S, late=False, outdated=False)

    def for_menu(self) -> Visit:
        """Return a short visit to all queues. Of very many, it only uses what pages have read."""
        request = replace(self.request, query={}, form={})
        return Visit(request, self.mq, self.readings, wait_s=_MENU_S, late=self.late or self.readings.many_queues)

    def check_server(self) -> None:
        """Raise soon if the server is away. A change itself would go on trying for all of the app's patience."""
        if not self.readings.answers(lambda: self.mq.run(discovery.clock()), _ANSWER_S):
            raise ConnectError("nothing was changed, because the server does not answer: try again when it is back")

    def count_queues(self) -> None:
        """Find out whether there are very many queues, unless that is known."""
        if self.readings.queue_names is None:
            self.readings.queue_names = self.read("some names", lambda: some_listed(self.mq.scope()[0], MANY_QUEUES))

    @property
    def hurried(self) -> bool:
        """Whether the page is about so many queues that it cannot wait for them."""
        return self.readings.many_queues and not self.param("queue") and not self.patient

    def _get(self, key: Hashable, plan: Callable[[], Plan[T]]) -> tuple[T, float]:
        def read() -> T:
            return self.mq.run(plan() if self.preview else self.readings.giving_way(plan()))

        # Once late, start no more readings: they would build on outdated ones, and be kept as fresh.
        if not self.late:
            wait_s = self.wait_s or (_HURRIED_S if self.hurried else _PATIENCE_S)
            left_s = max(0, self._began + wait_s - time.monotonic())
            try:
                return self.readings.get(key, read, None if self.patient else left_s)
            except StillReadingError:
                self.late = True
        value, at, recent = self.readings.kept(key)
        self.outdated |= not (recent and (self.hurried or self.wait_s))  # with a short wait, being late is usual
        return value, at

    def queues(self) -> tuple[str, ...]:
        """Return the full names of the app's queues, sorted."""
        known = self.readings.queue_names or ()
        if self.preview:
            return self.read("queue names", lambda: first_few(self.mq.scope()[1], known))
        if self.readings.many_queues and self.param("queue"):
            return known  # only to suggest others
        self.late |= self.hurried and not self.readings.has("queue names")  # leave the time to the preview
        names = self.readings.queue_names = self.read("queue names", lambda: all_queues(*self.mq.scope()))
        return names

    @property
    def now_ms(self) -> int:
        """The server's time."""
        if self._now_ms is None:
            then_ms, at = self._get("clock", lambda: one(discovery.clock()))
            self._now_ms = then_ms + int((time.monotonic() - at) * 1_000)
        return self._now_ms


def _for_address(name: str, value: object) -> object:
    """Keep the endless names of earlier versions out of links. Such a lane is still reached by its id."""
    if not isinstance(value, str) or len(value) <= MAX_NAME:
        return value
    return id_of_lane(value) if name == "lane" else listed(value)
