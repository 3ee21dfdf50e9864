"""Runs plans (generators that yield calls and receive their results) and validates the arguments of connectors."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Generator, Iterable
from functools import partial
from types import coroutine
from typing import Any, Final, TypeVar

from echomq.protocol.call import Arg, Call, Plan, RoundTrip
from echomq.protocol.errors import EchoMQError, InvalidInputError

T = TypeVar("T")

_ADVICE: Final[dict[str, str]] = {
    **dict.fromkeys(
        ("SUBSCRIBE", "UNSUBSCRIBE", "PSUBSCRIBE", "PUNSUBSCRIBE", "SSUBSCRIBE", "SUNSUBSCRIBE"),
        "use subscribe(), which is restored after a reconnect",
    ),
    **dict.fromkeys(
        ("MULTI", "EXEC", "DISCARD", "WATCH", "UNWATCH"),
        "the connection is shared with other callers; use a script for commands that must run together",
    ),
    **dict.fromkeys(
        ("HELLO", "AUTH", "SELECT"), "set this in the URL instead, so that it still applies after a reconnect"
    ),
    **dict.fromkeys(("QUIT", "RESET"), "use close()"),
    **dict.fromkeys(("MONITOR", "SYNC", "PSYNC"), "its output would be mistaken for the replies to other calls"),
    "CLIENT REPLY": "calls would wait for replies that never come",
}


async def run_plan(
    plan: Plan[T],
    submit: Callable[[Call[Any]], Awaitable[Any]],
    submit_many: Callable[[list[Call[Any]]], Awaitable[Any]] | None = None,
) -> T:
    """Run the plan's calls through `submit` and return its result. A call's `EchoMQError` is thrown into the plan.

    A list of calls goes to `submit_many` or, if that is None, to `submit` one call at a time. Raises
    `InvalidInputError` if `plan` is not a plan, since connectors treat anything other than a `Call` as one.
    """
    if not isinstance(plan, Generator):
        raise not_a_call(plan)
    try:
        trip = next(plan)
        while True:
            try:
                if isinstance(trip, list):
                    value = await (_submit_sequentially(trip, submit) if submit_many is None else submit_many(trip))
                else:
                    value = await submit(trip)
            except EchoMQError as error:
                trip = plan.throw(error)
            else:
                trip = plan.send(value)
    except StopIteration as stop:
        result: T = stop.value
        return result
    finally:
        plan.close()


async def _submit_sequentially(calls: list[Call[Any]], submit: Callable[[Call[Any]], Awaitable[Any]]) -> list[Any]:
    answers: list[Any] = []
    for call in calls:
        try:
            answers.append(await submit(call))
        except EchoMQError as error:
            answers.append(error)
    return answers


def run_plan_blocking(
    plan: Plan[T], run: Callable[[Call[Any]], Any], run_many: Callable[[list[Call[Any]]], Any] | None = None
) -> T:
    """Like `run_plan`, but for blocking functions `run` and `run_many`.

    They return their results directly, so `run_plan` finishes without an event loop.
    """
    try:
        run_plan(plan, partial(_as_coroutine, run), run_many and partial(_as_coroutine, run_many)).send(None)
    except StopIteration as stop:
        result: T = stop.value
        return result
    raise AssertionError("a blocking plan was suspended, although all of its replies had arrived")


async def _as_coroutine(run: Callable[[T], Any], trip: T) -> Any:
    return run(trip)


def each_trip_through(plan: Plan[T], make: Callable[[RoundTrip], Plan[Any]]) -> Plan[T]:
    """Wrap `plan` so that `make` can intercept each of its round trips.

    Instead of a round trip `trip`, the plan `make(trip)` is run, and its result is passed to `plan` as the reply.
    """

    @coroutine
    def submit(trip: RoundTrip) -> Plan[Any]:
        return (yield from make(trip))

    return (yield from run_plan(plan, submit, submit).__await__())


def not_a_call(value: object) -> InvalidInputError:
    """Build the error for a value that was passed in place of a `Call`."""
    if isinstance(value, Generator):
        return InvalidInputError(
            "a plan, such as the one that lanes.drain(...) returns, consists of several calls: pass it to run() by "
            "itself, or use `yield from` in another plan"
        )
    return InvalidInputError(
        f"run() takes a call such as jobs.claim('mail'), not {type(value).__name__}: {value!r:.200}"
    )


def check_calls(calls: object) -> None:
    """Raise `InvalidInputError` unless `run_many` can iterate over `calls`."""
    if isinstance(calls, (str, bytes)) or not isinstance(calls, Iterable):
        raise InvalidInputError(
            f"run_many() takes a list of calls such as [jobs.claim('mail')], not {type(calls).__name__}: {calls!r:.200}"
        )


def check_command(words: tuple[Arg, ...]) -> None:
    """Raise `InvalidInputError` for a command that is unsafe on a shared connection."""
    named = [word.upper() for word in words[:2] if isinstance(word, str)]
    for name in (" ".join(named), *named[:1]):
        if name in _ADVICE:
            raise InvalidInputError(f"{name} cannot be sent on a connector: {_ADVICE[name]}")
