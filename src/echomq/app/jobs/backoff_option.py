"""A job's option `backoff`: its default, its forms, and the number of attempts that goes with it."""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import timedelta
from functools import wraps
from typing import Final, SupportsFloat, TypeGuard, cast

from echomq.app.errors import JobDefinitionError
from echomq.app.time_arguments import Seconds, wait_ms
from echomq.protocol.backoff import Exponential, Fixed, Jitter, Policy, check_policy, delay_ms

MAX_ATTEMPTS: Final = 13
"""The default `max_attempts`.

Its twelve retry delays add up to at least 4,095 seconds, to outlast an outage of the services that a job uses.
"""

SHORTEST: Final = Exponential(base=1_000, cap=3_600_000)


def default_backoff(failures: int) -> int:
    """Return a delay in ms that starts at a second and doubles, plus up to a quarter at random."""
    shortest = delay_ms(SHORTEST, failures)
    return shortest + random.randint(0, shortest // 4)


def default_attempts(backoff: object) -> int:
    """Return the `max_attempts` of a job that sets none. A list gets enough attempts to use every delay."""
    return max(3, len(backoff) + 1) if _is_list(backoff) else MAX_ATTEMPTS


def attempts_under_app(backoff: object, of_app: int) -> int:
    """Return the `max_attempts` of a job that has a `backoff` of its own, given the app's `max_attempts`."""
    if _is_list(backoff):
        return max(of_app, len(backoff) + 1)
    if of_app == 1:
        raise JobDefinitionError(
            "backoff has no effect with the app's max_attempts=1: give the job its own max_attempts, or list its "
            "delays, as in backoff=[10, 60, 300]"
        )
    return of_app


def checked_backoff(given: Policy | Seconds | Sequence[Seconds] | None) -> Policy:
    """Return the policy for any form of the option."""
    if given is None:
        return default_backoff
    if isinstance(given, int | float | timedelta):
        return Fixed(wait_ms("backoff", given))
    if not _is_list(given):
        return _with_timedeltas(check_policy(cast("Policy", given)))
    waits_ms = [wait_ms("a delay in backoff", delay) for delay in given]
    if not waits_ms:
        raise JobDefinitionError("backoff is empty: list the seconds before each retry, as in backoff=[10, 60, 300]")
    return lambda failures: waits_ms[min(failures, len(waits_ms)) - 1]


def _is_list(given: object) -> TypeGuard[Sequence[Seconds]]:
    return not callable(given) and type(given) not in (str, bytes) and isinstance(given, Sequence)


def _with_timedeltas(policy: Policy) -> Policy:
    """Refuse plain numbers, which are seconds elsewhere in a job, but milliseconds in a policy of the low-level API."""
    if isinstance(policy, Jitter):
        return Jitter(_with_timedeltas(policy.inner))
    if not isinstance(policy, Fixed | Exponential):
        return _checking_delays(policy)
    if any(map(_lacks_unit, policy.internal_given)):
        raise _no_unit_error(f"{type(policy).__name__}({{}})", *policy.internal_given)
    return policy


def _checking_delays(function: Callable[[int], object]) -> Policy:
    """Check a function's first delay now, unless it needs a running job, and return a policy that checks the others."""

    def checked(delay: object) -> timedelta:
        if _lacks_unit(delay):
            raise _no_unit_error("return {}", "...")
        return cast("timedelta", delay)

    @wraps(function)
    def policy(failures: int) -> timedelta:
        return checked(function(failures))

    first: object = 0
    with suppress(Exception):
        first = function(1)
    checked(first)
    return policy


def _lacks_unit(delay: object) -> bool:
    return isinstance(delay, SupportsFloat) and delay != 0


def _no_unit_error(code: str, *delays: object) -> JobDefinitionError:
    """Return the error for a line of `code` that has plain numbers among its `delays`."""

    def line(unit: str) -> str:
        spans = (repr(delay) if isinstance(delay, timedelta) else f"timedelta({unit}={delay})" for delay in delays)
        return code.format(", ".join(spans).replace("datetime.", ""))

    return JobDefinitionError(
        f"a policy or function in backoff needs timedeltas, not plain numbers: write `{line('milliseconds')}`, or "
        f"`{line('seconds')}` if you mean seconds"
    )
