"""The rule for exception groups: a group counts as the exceptions in it if they agree on whether the job runs again.

Otherwise the group is an error of its own class. helpers/exception_groups.py finds the exceptions in a group.
"""

from __future__ import annotations

from typing import Final

from echomq.app.jobs.decorator_options import JobOptions
from echomq.app.jobs.retry_snooze_discard import Cancelled, Discard, Retry, Snooze, Suspended, retry_in
from echomq.helpers.exception_groups import is_real_error, leaves_of
from echomq.protocol.errors import JobCancelledError

_PRECEDENCE: Final[dict[type[BaseException], int]] = {
    Retry: 4,
    BaseException: 3,
    Discard: 2,
    Cancelled: 1,
    JobCancelledError: 1,
    Suspended: 1,
    Snooze: 0,
}
"""Among exceptions that agree, the highest number decides. Failures come first, so that none goes unrecorded."""


def deciding_error(raised: BaseException, options: JobOptions) -> BaseException:
    """Return the exception that decides the outcome of a run: one from the group `raised`, or `raised` itself."""
    if any(issubclass(kind, BaseExceptionGroup) for kind in options.retry_on + options.discard_on):
        return raised
    leaves = leaves_of(raised)
    if len(leaves) == 1:
        return leaves[0]
    all_agree = len({_runs_again(leaf, options) for leaf in leaves}) == 1
    return max(leaves, key=_rank) if all_agree else raised


def reported_error(raised: BaseException, deciding: BaseException) -> BaseException:
    """Return the exception to store and report for a failed attempt.

    For a `Retry`, that is the exception which led to it, unless the `Retry` shares a group with a real error.
    """
    retry = retry_in(deciding)
    return raised if retry is None or any(map(is_real_error, leaves_of(raised))) else retry.about


def _runs_again(error: BaseException, options: JobOptions) -> bool:
    if issubclass(type(error), Discard | Cancelled | JobCancelledError):
        return False
    return issubclass(type(error), Retry | Snooze | Suspended) or options.retries(error)


def _rank(error: BaseException) -> tuple[int, int]:
    """Order exceptions by precedence, and then by the delay that they ask for."""
    kind = next(base for base in type(error).__mro__ if base in _PRECEDENCE)
    delay_ms: int | None = getattr(error, "delay_ms", None) if kind in (Retry, Snooze) else None
    return _PRECEDENCE[kind], -1 if delay_ms is None else delay_ms
