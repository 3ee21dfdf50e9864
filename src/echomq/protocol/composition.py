"""Builds plans out of calls and other plans."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from itertools import islice
from typing import Any, Final, TypeVar, cast

from msgspec.structs import replace

from echomq.protocol.call import Call, Plan, Reply, RoundTrip
from echomq.protocol.errors import EchoMQError, ServerError

T = TypeVar("T")
U = TypeVar("U")

_PLANS_PER_ROUND_TRIP: Final = 100


def one(call: Call[T]) -> Plan[T]:
    """Make a plan of one call."""
    result: T = yield call
    return result


def mapped(call: Call[T], convert: Callable[[T], U]) -> Call[U]:
    """Return a copy of `call` whose result is passed through `convert`."""

    def decode(reply: Reply) -> U:
        return convert(call.decode(reply))

    return replace(cast("Call[U]", call), decode=decode)


def in_turn(plans: Iterable[Plan[T]]) -> Plan[list[T]]:
    """Run plans one after the other, and return their results."""
    results: list[T] = []
    for plan in plans:
        results.append((yield from plan))  # noqa: PERF401  (a comprehension cannot yield)
    return results


def together(plans: Iterable[Plan[T]]) -> Plan[list[T]]:
    """Run plans concurrently, so that they share their round trips. Return their results in order."""
    results: dict[int, T] = {}
    rest = enumerate(plans)
    while running := dict(islice(rest, _PLANS_PER_ROUND_TRIP)):
        answers: dict[int, Any] = dict.fromkeys(running)
        while answers:
            trips: dict[int, RoundTrip] = {}
            for at, answer in answers.items():
                try:
                    trips[at] = (
                        running[at].throw(answer) if isinstance(answer, EchoMQError) else running[at].send(answer)
                    )
                except StopIteration as stop:
                    results[at] = stop.value
            calls = [call for trip in trips.values() for call in (trip if isinstance(trip, list) else [trip])]
            replies = iter((yield calls) if calls else ())
            answers = {
                at: list(islice(replies, len(trip))) if isinstance(trip, list) else next(replies)
                for at, trip in trips.items()
            }
    return [results[at] for at in range(len(results))]


def or_refusal(plan: Plan[T]) -> Plan[T | ServerError]:
    """Return the server's refusal instead of raising it, so that one unreadable queue does not hide the others."""
    try:
        return (yield from plan)
    except ServerError as error:
        return error


def of_readable(plans: Sequence[Plan[list[T]]]) -> Plan[list[T]]:
    """Concatenate the lists that the plans return, one per queue, skipping queues that cannot be read.

    If the server refuses all of the plans, raise the first error.
    """
    answers = yield from together(map(or_refusal, plans))
    refusals = [answer for answer in answers if isinstance(answer, ServerError)]
    if refusals and len(refusals) == len(answers):
        raise refusals[0]
    return [item for answer in answers if not isinstance(answer, ServerError) for item in answer]
