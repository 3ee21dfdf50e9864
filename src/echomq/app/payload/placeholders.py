"""`previous()` and `results()`: placeholders for the results of a job's children in a flow.

A placeholder is encoded as null and listed in the envelope's `takes` field (docs/protocol.md). The worker substitutes
the children's results before it converts the arguments.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum
from typing import Any, Final, TypeAlias, cast

from echomq.app.errors import EnvelopeError, ResultError
from echomq.app.payload.encoding import Envelope
from echomq.app.payload.json_values import EMPTY, Placeholder
from echomq.app.payload.return_values import ReturnValue
from echomq.app.payload.unset_fields import Unset
from echomq.app.payload.user_codecs import Codecs
from echomq.helpers.text import cut
from echomq.protocol.call import Plan
from echomq.protocol.replies import Claimed
from echomq.protocol.verbs import flows


class TakesFrom(Enum):
    """Which children's results replace a placeholder."""

    ONE = "one"
    ALL = "all"


_NAMES: Final = {TakesFrom.ONE: "previous()", TakesFrom.ALL: "results()"}


class ResultPlaceholder(Placeholder):
    """The value that `previous()` and `results()` return."""

    __slots__ = ("takes",)

    def __init__(self, takes: TakesFrom) -> None:
        self.takes = takes

    def __repr__(self) -> str:
        return _NAMES[self.takes]


def source_text(takes: str) -> str:
    """Return a placeholder as the user wrote it."""
    return _NAMES[TakesFrom(takes)]


_PREVIOUS: Final = ResultPlaceholder(TakesFrom.ONE)
_RESULTS: Final = ResultPlaceholder(TakesFrom.ALL)


def previous() -> Any:
    """A placeholder in `.s(...)` for the result of a chain's previous job or of an only child: `parse.s(previous())`.

    The result is converted to the parameter's annotated type. It is None if a `may_fail` child died. Type checkers see
    `Any`, because the other job is not known here.
    """
    return _PREVIOUS


def results() -> Any:
    """A placeholder in `.s(...)` for the list of all children's results, in their order: `total.s(results())`.

    The list has None for each `may_fail` child that died.
    """
    return _RESULTS


Placeholders: TypeAlias = list[tuple[int | str, str]]
"""Each placeholder's position or name, and its `TakesFrom` value."""


def placeholders_in(
    args: tuple[object, ...], kwargs: dict[str, object]
) -> tuple[tuple[object, ...], dict[str, object], Placeholders]:
    """Return `args` and `kwargs` with `EMPTY` for each placeholder, and the list of placeholders."""
    found: Placeholders = []

    def emptied(place: int | str, value: object) -> object:
        if not isinstance(value, ResultPlaceholder):
            return value
        found.append((place, value.takes.value))
        return EMPTY

    positional = tuple(emptied(place, value) for place, value in enumerate(args))
    return positional, {name: emptied(name, value) for name, value in kwargs.items()}, found


@dataclass(frozen=True, slots=True)
class Child:
    """A child of the running job that has completed, or has died under `may_fail`."""

    id: str
    """The child's id."""
    result: Any
    """The child's result as plain JSON. For a typed value, pass a placeholder to an annotated parameter."""
    error: str | None = None
    """Why the child died, or None if it completed."""


Results: TypeAlias = dict[str, bytes]


def read_child_results(queue: str, job_id: str) -> Plan[tuple[Results, Results]]:
    """Read the results of a job's children, and the errors of those that were allowed to fail."""
    done = yield from flows.record_in_steps(queue, job_id, "processed")
    ignored = yield from flows.record_in_steps(queue, job_id, "unsuccessful")
    # Once the children's results have expired, only their ids are left, under another key. This happens if another run
    # completed this job long ago.
    if not done:
        done = yield from flows.record_in_steps(queue, job_id, "expired")
    return done, ignored


def read_children(queue: str, job: Claimed, codecs: Codecs) -> Plan[tuple[Child, ...]]:
    """Return a job's children in id order, which is the order given. Raises `ResultError` for an unreadable result.

    Children that an earlier run has gathered are left out.
    """
    return tuple(child for child, _ in (yield from read_children_with_unset(queue, job, codecs)))


def read_children_with_unset(queue: str, job: Claimed, codecs: Codecs) -> Plan[list[tuple[Child, Unset]]]:
    """Like `read_children`, but pair each child with the unset fields and dtypes of its result."""
    done, ignored = yield from read_child_results(queue, job.id)
    children = done.keys() | ignored.keys()
    if children and job.attempts > 1:
        from echomq.protocol.verbs.memo import gathered_ids  # lazy: a program that only sends doesn't need it

        children -= yield from gathered_ids(queue, job.id)
    returns = ReturnValue("child", None, codecs, 0)
    out: list[tuple[Child, Unset]] = []
    for child in sorted(children):
        if child in done:
            try:
                out.append((Child(child, returns.value(done[child])), returns.internal_unset(done[child])))
            except ResultError as error:
                raise ResultError(f"child {child}: {error}") from error
        else:
            out.append((Child(child, None, ignored[child].decode("utf-8", "replace")), []))
    return out


def with_results(envelope: Envelope, child_jobs: list[tuple[Child, Unset]]) -> tuple[list[Any], dict[str, Any], Unset]:
    """Return the arguments with placeholders replaced by results, and the unset fields and dtypes of all of them.

    Raises `EnvelopeError` if the placeholders and the children do not match up.
    """
    args, kwargs, unset = list(envelope.args), dict(envelope.kwargs), list(envelope.unset or ())
    for place, takes in _parse_takes(envelope.takes):
        if takes is TakesFrom.ALL:
            value: object = [child.result for child, _ in child_jobs]
        elif len(child_jobs) == 1:
            value = child_jobs[0][0].result
        else:
            raise EnvelopeError(f"argument {place!r} is the result of one child, and the job has {len(child_jobs)}")
        if isinstance(place, str):
            kwargs[place] = value
        elif place < len(args):
            args[place] = value
        else:
            raise EnvelopeError(f"the child's result is argument {place}, and there are {len(args)}")
        for index, (_, in_result) in enumerate(child_jobs):
            start = (place, index) if takes is TakesFrom.ALL else (place,)
            unset += [((*start, *path[1:]), keys) for path, keys in in_result]
    return args, kwargs, unset


def with_blanks(envelope: Envelope) -> tuple[list[Any], dict[str, Any]]:
    """Return the arguments with None for each placeholder. Raises `EnvelopeError` if `takes` is malformed."""
    by_name = [place for place, _ in _parse_takes(envelope.takes) if isinstance(place, str)]
    return envelope.args, envelope.kwargs | dict.fromkeys(by_name)


def placeholders_of(envelope: Envelope) -> tuple[tuple[int | str, str], ...]:
    """Return each placeholder's position or name, with its text as the user wrote it. Empty if `takes` is malformed."""
    try:
        return tuple((place, _NAMES[takes]) for place, takes in _parse_takes(envelope.takes)) if envelope.takes else ()
    except EnvelopeError:
        return ()


def _parse_takes(takes: object) -> list[tuple[int | str, TakesFrom]]:
    out: list[tuple[int | str, TakesFrom]] = []
    try:
        if not isinstance(takes, list):
            raise ValueError(f"{takes!r} is no list")
        for pair in cast("list[object]", takes):
            if not isinstance(pair, list):
                raise ValueError(f"{pair!r} is no pair")
            place, source = cast("list[object]", pair)
            if isinstance(place, bool) or not isinstance(place, (int, str)) or (isinstance(place, int) and place < 0):
                raise ValueError(f"{place!r} is no place")
            out.append((place, TakesFrom(source)))
    except (TypeError, ValueError) as error:
        raise EnvelopeError(f"what the job takes of its children cannot be read: {cut(str(error))}") from None
    return out
