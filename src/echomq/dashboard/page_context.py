"""The input and output of a page function: it receives a `Visit` and returns a `Page`."""

from __future__ import annotations

import time
from collections.abc import Callable, Generator, Hashable, Sequence
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import dataclass, field, replace
from typing import Any, Final, TypeAlias, TypeVar
from urllib.parse import quote, urlencode

from echomq.api import EchoMQ
from echomq.app.inspect.queue_names import all_queues, first_few, some_listed
from echomq.app.inspect.server_state import ServerProblem, server_problems
from echomq.dashboard.markup import Html
from echomq.dashboard.read_cache import MANY_QUEUES, Readings, StillReadingError
from echomq.dashboard.request_response import Request
from echomq.helpers.text import cut
from echomq.protocol import discovery
from echomq.protocol.call import Plan
from echomq.protocol.composition import one
from echomq.protocol.errors import ConnectError, EchoMQError, InvalidInputError
from echomq.protocol.limits import MAX_NAME, listed
from echomq.protocol.verbs.lanes import lane_id

T = TypeVar("T")

Mask: TypeAlias = Callable[[str, Any], object]

_PAGE_TIMEOUT_S: Final = 2.0
"""How long a page waits for server reads before it falls back to cached data."""
_SHORT_TIMEOUT_S: Final = 0.015
"""The read timeout for a page that covers very many queues.

It is short because reading them all would take seconds, so the page uses cached data or a preview instead.
"""
_PREVIEW_TIMEOUT_S: Final = 0.075
"""The read timeout for the preview of a page with very many queues, measured from the start of the request."""
_MENU_TIMEOUT_S: Final = 0.02
"""The read timeout for the counts in the menu."""
_PROBLEMS_TIMEOUT_S: Final = 0.5
"""The read timeout for the server's problems. A silent primary without queues must not use up a page's time."""
_SEARCH_WAIT_S: Final = 0.03
"""How long a page waits for a search, measured from when the page requests it."""
_PING_TIMEOUT_S: Final = 1.0
"""How long an action waits for the server to respond to a connectivity check."""
_ONLY_POSTED: Final = ("wanted", "exempt")
"""The parameters that a second button sends. In a question's address, they would change what the first one does."""
_EXACT: Final = ("name", "signal")
"""The parameters that keep the spaces at their ends, because links and buttons pass stored names in them."""


class FieldError(InvalidInputError):
    """The value in the form's field `name` is wrong."""

    def __init__(self, name: str, message: str) -> None:
        super().__init__(message)
        self.name = name


@contextmanager
def errors_of_field(name: str) -> Generator[None]:
    """Turn the block's `InvalidInputError` into a `FieldError`."""
    try:
        yield
    except InvalidInputError as error:
        raise FieldError(name, str(error)) from None


@dataclass(frozen=True, slots=True)
class Page:
    """The content of a page, without the surrounding layout."""

    title: str
    body: Html
    place: str | None = None
    """The path of the menu entry to highlight, if that is not the page's own path."""
    scripts: tuple[str, ...] = ()
    live: bool = True
    """Whether the browser refreshes the page periodically."""
    status: int = 200
    placeholder: bool = False
    """Whether this is a placeholder for a page whose data is still being read."""
    growing: bool = False
    """Whether more content is still being read, so that a browser without JavaScript should reload the page."""


@dataclass(slots=True)
class Visit:
    """The context of one request: the request itself, the app, the read cache and the display options."""

    request: Request
    mq: EchoMQ
    readings: Readings
    mask: Mask | None = None
    decode: bool = False
    read_at: float = field(default_factory=time.monotonic)
    """When the oldest data on the page was read, on the monotonic clock."""
    patient: bool = False
    """Whether to wait for every read, without a timeout."""
    preview: bool = False
    """Whether the page covers only a few of very many queues, because the rest are still being read."""
    wait_s: float | None = None
    """How long to wait for reads, or None for the default timeout of a page."""
    late: bool = False
    """Whether a read has timed out."""
    outdated: bool = False
    """Whether the page uses stale data and must show a warning about it."""
    server_problems: Sequence[ServerProblem] = ()
    """The problems that every page shows above its content."""
    mistake: FieldError | None = None
    """Why the submitted form is shown again."""
    _began: float = field(default_factory=time.monotonic)
    _now_ms: int | None = None

    @property
    def path(self) -> str:
        """The requested page, such as "jobs"."""
        return self.request.path.strip("/")

    def param(self, name: str, default: str = "") -> str:
        """Return a parameter from the form or the query string, without the spaces at its ends."""
        text = next(iter(self.values(name)), "")
        return (text if name in _EXACT else text.strip()) or default

    def values(self, name: str) -> Sequence[str]:
        """Return all values of a repeated field."""
        return self.request.form.get(name) or (() if name in _ONLY_POSTED else self.request.query.get(name, ()))

    def number(self, name: str) -> int | None:
        """Return an integer parameter from the form or the query string, or None if it is empty."""
        text = self.param(name)
        if text and not (text.isdecimal() and len(text) <= 15):
            raise InvalidInputError(f"{name} must be a whole number or empty, not {text!r:.60}")
        return int(text) if text else None

    def params(self) -> dict[str, str]:
        """Return the query parameters."""
        return {name: self.param(name) for name in self.request.query}

    def here(self, **changes: object) -> str:
        """Return this page's URL with some query parameters changed."""
        return self.url(self.path, **{**self.params(), **changes})

    @property
    def queue(self) -> str | None:
        """The full name of the queue in the `queue` parameter, or None. It always has the app's prefix."""
        with errors_of_field("queue"):
            return self.own_queue if self.param("queue") else None

    @property
    def own_queue(self) -> str:
        """The full name of the queue that an action is for."""
        return self.mq.queue_name(self.param("queue"))

    def subject(self, kind: str, name: str = "") -> str:
        """Name what an action is for, as "the lane globex of mail". The default name is the parameter `name`."""
        return f"the {kind} {cut(name or self.param('name'), 60)} of {cut(self.own_queue, 60)}"

    def chosen_queues(self) -> tuple[str, ...]:
        """Return the queue in the `queue` parameter, or all queues if there is no such parameter."""
        return (self.queue,) if self.queue else self.queues()

    def url(self, path: str, /, **query: object) -> str:
        """Return the URL of a page, such as "jobs". Empty query parameters are omitted."""
        given = {name: _shorten_for_url(name, value) for name, value in query.items() if value not in (None, "")}
        tail = f"?{urlencode(given, doseq=True, errors='replace')}" if given else ""
        return f"{quote(self.request.prefix.rstrip('/'))}/{path}{tail}"

    def read(self, key: Hashable, plan: Callable[[], Plan[T]]) -> T:
        """Run a plan, or reuse a recent result that is cached under `key`. The caller must not mutate the result."""
        with nullcontext() if self.patient else self.readings.awaited():
            value, at = self._get(("preview", key) if self.preview else key, plan)
        self.read_at = min(self.read_at, at)
        return value

    def read_if_ready(self, key: Hashable, plan: Callable[[], Plan[T]]) -> T | None:
        """Like `read`, but for slow reads: return None instead of waiting if the result is not available yet."""
        brief = replace(self, wait_s=_SHORT_TIMEOUT_S, _began=time.monotonic())
        try:
            return brief.read(key, plan)
        except StillReadingError:
            return None
        finally:
            self.read_at = brief.read_at

    def read_in_a_moment(self, key: Hashable, plan: Callable[[], Plan[T]]) -> T | None:
        """Like `read_if_ready`, but also return None if the cached result is old or predates an action."""
        # Wait briefly for the result. Skip the wait if the read is already running, because the request that started it
        # has waited already.
        waited_s = _SEARCH_WAIT_S if key in self.readings.under_way else 0
        brief = replace(self, wait_s=_SEARCH_WAIT_S, outdated=False, _began=time.monotonic() - waited_s)
        try:
            value, at = brief._get(key, lambda: self.readings.behind_pages(plan()))  # noqa: SLF001  (of its own class)
        except StillReadingError:
            return None
        if brief.outdated:
            return None
        self.read_at = min(self.read_at, at)
        return value

    def as_preview(self) -> Visit:
        """Return a copy of this visit for rendering the page again with only a few queues."""
        return replace(self, preview=True, wait_s=_PREVIEW_TIMEOUT_S, late=False, outdated=False)

    def for_menu(self) -> Visit:
        """Return a visit for the menu's counts, which covers all queues and has a short timeout.

        If there are very many queues, it only uses data that pages have already read.
        """
        request = replace(self.request, query={}, form={})
        return Visit(
            request, self.mq, self.readings, wait_s=_MENU_TIMEOUT_S, late=self.late or self.readings.many_queues
        )

    def check_server(self) -> None:
        """Raise `ConnectError` quickly if the server is down.

        Without this check, an action would keep retrying for the app's whole `patience` period.
        """
        if not self.readings.answers(lambda: self.mq.run(discovery.clock()), _PING_TIMEOUT_S):
            raise ConnectError("nothing was changed, because the server is not responding: try again when it is back")

    def read_server_problems(self) -> None:
        """Set `server_problems`. If they cannot be read, the page's own reads report the cause."""
        brief = replace(self, wait_s=None if self.hurried else _PROBLEMS_TIMEOUT_S, _began=time.monotonic())
        with suppress(EchoMQError, StillReadingError):
            found = brief.read("server problems", lambda: server_problems(self.mq.scope()))
            self.server_problems = () if brief.outdated else found

    def count_queues(self) -> None:
        """Read enough queue names to determine whether there are very many queues, unless that is already known."""
        if self.readings.queue_names is None:
            self.readings.queue_names = self.read("some names", lambda: some_listed(self.mq.scope()[0], MANY_QUEUES))

    @property
    def hurried(self) -> bool:
        """Whether the page covers so many queues that it should not wait for them all to be read."""
        return self.readings.many_queues and not self.param("queue") and not self.patient

    def _get(self, key: Hashable, plan: Callable[[], Plan[T]]) -> tuple[T, float]:
        def read() -> T:
            if self.readings.away_since is not None:
                self.mq.run(discovery.clock())  # a successful read ends the outage, but a plan may need no round trip
            return self.mq.run(plan() if self.preview else self.readings.giving_way(plan()))

        # Once one of this page's reads has timed out, use only the cache. Further reads would be built from the stale
        # result of that read, yet their own results would be cached as fresh.
        if not self.late:
            wait_s = self.wait_s or (_SHORT_TIMEOUT_S if self.hurried else _PAGE_TIMEOUT_S)
            left_s = max(0, self._began + wait_s - time.monotonic())
            try:
                return self.readings.get(key, read, None if self.patient else left_s)
            except StillReadingError:
                self.late = True
        value, at, recent = self.readings.kept(key)
        # The page is falling back to a cached value, so warn that it is outdated. Omit the warning if the value is
        # recent and the read only timed out because it was given a deliberately short timeout.
        self.outdated |= not (recent and (self.hurried or self.wait_s))
        return value, at

    def queues(self) -> tuple[str, ...]:
        """Return the full names of the app's queues, sorted."""
        known = self.readings.queue_names or ()
        if self.preview:
            return self.read("queue names", lambda: first_few(self.mq.scope()[1], known))
        if self.readings.many_queues and self.param("queue"):
            return known  # a page for one queue needs the other names only as suggestions in its queue field
        # With very many queues, don't wait for the list of names if it isn't cached yet. Treat the read as timed out,
        # so that the preview of the page is shown sooner.
        self.late |= self.hurried and not self.readings.has("queue names")
        names = self.readings.queue_names = self.read("queue names", lambda: all_queues(*self.mq.scope()))
        return names

    @property
    def now_ms(self) -> int:
        """The server's current time, in Unix ms."""
        if self._now_ms is None:
            then_ms, at = self._get("clock", lambda: one(discovery.clock()))
            self._now_ms = then_ms + int((time.monotonic() - at) * 1_000)
        return self._now_ms


def _shorten_for_url(name: str, value: object) -> object:
    """Shorten an overlong name, as stored by earlier versions of EchoMQ, for use in a URL.

    A lane's name is replaced with its id, so that the link still works. So is one with spaces at its ends.
    """
    if not isinstance(value, str):
        return value
    if name == "lane" and (len(value) > MAX_NAME or value != value.strip()):
        return lane_id(value)
    return value if len(value) <= MAX_NAME else listed(value)
