"""One of a consumer's round trips: what it carries, and its replies."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from time import monotonic
from typing import Any

from echomq.identity.errors import EchoMQError
from echomq.protocol.call import Call
from echomq.protocol.errors import DisconnectedError, UnexpectedReplyError
from echomq.runtime.consumer.settlement import Settlements
from echomq.runtime.error_text import one_line
from echomq.runtime.periodic_loop import error_line, log
from echomq.wire import AsyncConnector
from echomq.wire.connector_options import DEFAULT


class RoundTrip:
    """Calls sent together, in no guaranteed order.

    The futures belong to the connector, so they survive when all of the loop's tasks are cancelled.
    """

    __slots__ = (
        "_answers",
        "_timeout_s",
        "asked",
        "batch",
        "beat",
        "is_back",
        "joined",
        "left_at",
        "long_slots",
        "promotes_ms",
        "reads_due_time",
        "sent_at",
        "wakes",
    )

    def __init__(self, batch: Settlements, sent_at: float, wakes: int, timeout_s: float | None = None) -> None:
        self.batch = batch
        self.sent_at = sent_at
        self.left_at = monotonic()
        """Like `sent_at`, but precise: uvloop's clock has only millisecond resolution."""
        self.wakes = wakes
        """How many wakes had arrived when the round trip was sent."""
        self.beat = False
        """Whether the round trip includes a beat's sweep for expired leases."""
        self.promotes_ms: int | None = None
        """The due time, on the server's clock, that made this round trip promote jobs. None if it promotes none."""
        self.asked = 0
        """How many jobs the round trip's claim requests."""
        self.long_slots = 0
        """How many slots for long jobs are set aside for the claim."""
        self.joined = False
        """Whether the first call both completes finished jobs and claims new jobs.

        If so, `answers` splits that call's reply, and returns the completions first and the claim last.
        """
        self.reads_due_time = False
        """Whether the round trip reads the next due time instead of claiming."""
        self.is_back = False
        """Whether all replies have arrived."""
        self._answers: list[asyncio.Future[Any] | EchoMQError] = []
        self._timeout_s = timeout_s

    def add(self, conn: AsyncConnector, calls: list[Call[Any]]) -> None:
        """Submit calls, to be sent by the connector's next `flush`."""
        limit = DEFAULT if self._timeout_s is None else self._timeout_s
        for call in calls:
            try:
                self._answers.append(conn.submit(call, timeout=limit, ordered=False, scheduled=False))
            except EchoMQError as error:
                self._answers.append(error)
            except Exception as error:  # noqa: BLE001  (the other calls are still sent)
                log.error("could not send the call %s %s: %s", call.verb, one_line(call.subject), error_line(error))
                self._answers.append(
                    UnexpectedReplyError(f"could not send the call {call.verb}: {one_line(error)}", reply="")
                )

    def when_back(self, back: Callable[[], object]) -> None:
        """Call `back` once the outstanding replies have arrived, but never before this method returns."""
        # Wait for the last unanswered call. Replies arrive in order unless a script had to be loaded, so that is
        # usually the only wait. Don't test for `asyncio.Future`: nest_asyncio replaces that class, and uvloop goes on
        # using the original.
        for answer in reversed(self._answers):
            if not isinstance(answer, EchoMQError) and not answer.done():
                answer.add_done_callback(partial(self._on_reply, back))
                return
        self.is_back = True

    def _on_reply(self, back: Callable[[], object], _: object) -> None:
        self.when_back(back)
        if self.is_back:
            back()

    def answers(self) -> list[Any]:
        """Return each call's reply or `EchoMQError`."""
        answers = [_value(answer) for answer in self._answers]
        if self.joined:
            both = answers[0]
            answers[0], claims = (both, both) if isinstance(both, EchoMQError) else both
            answers.append(claims)
        return answers


def _value(answer: asyncio.Future[Any] | EchoMQError) -> Any:
    if isinstance(answer, EchoMQError):
        return answer
    if answer.cancelled():
        return DisconnectedError("the call was cancelled before the server replied", sent=True)
    error = answer.exception()
    if error is None:
        return answer.result()
    if not isinstance(error, EchoMQError):
        log.error("could not read a reply from the server: %s", error_line(error))
        return DisconnectedError(f"could not read the server's reply: {one_line(error)}", sent=True)
    return error
