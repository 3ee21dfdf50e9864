"""Flows (protocol §8): `flow(parent.s(...), [child.s(...), ...])`, `chain`, `chord`, `group` and `may_fail`.

These only build values; nothing is sent until `enqueue`. A parent waits for its children, and gets their results
through `previous()`, `results()` or `current_job().children()`.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import count, pairwise
from typing import Any, Final, Generic, Self, TypeAlias, TypeVar, overload

from msgspec import structs

from echomq.app.client.client import Client
from echomq.app.client.job_handle import Job
from echomq.app.client.send_options import Use
from echomq.app.jobs.bulk_send import EnqueueManyError, asend_all, send_all
from echomq.app.jobs.flow_tree import CallOrFlow, Flow, FlowJobs, asend_tops, checked_tops, has_ordered_flow, send_tops
from echomq.app.jobs.job_function import Bound, argument_text, call_text
from echomq.app.payload.placeholders import TakesFrom
from echomq.identity.errors import EchoMQError, InvalidInputError
from echomq.protocol.verbs.flows import MAX_LEVELS, MOST_SHARING, OnDeath

__all__ = ["CallOrFlow", "Flow", "FlowJobs", "Group", "chain", "chord", "flow", "group", "may_fail"]

R = TypeVar("R")
R_co = TypeVar("R_co", covariant=True)
T = TypeVar("T")

_shared_child_numbers: Final = count(1)


@dataclass(frozen=True, slots=True)
class Group(Generic[R_co]):
    """Calls that are sent together: independent ones, or the members of the group that a chain ends with."""

    members: tuple[Flow[R_co], ...]
    """The calls and flows, in the order they were given."""

    def enqueue(self) -> list[Job[R_co]]:
        """Enqueue all members and return their handles in order. A flow's handle is that of its last job.

        Flows are sent first and raise like `Flow.enqueue`; the rest raise like `EchoMQ.enqueue_many`. If a flow has a
        job in an ordered lane, all members go through `enqueue_many`, which keeps their order.

        A group may be sent in part. The error's `added` then has the handles of the members that were sent.
        """
        if not self.members:
            return []
        mq = self._mq()
        mq.warn_on_a_loop("enqueue")
        if any(map(_waits_for_other_member, self.members)):
            return [handles.job for handles in send_tops(mq, checked_tops(self.members))]
        with _GroupSend(self.members) as sending:
            for at, member in sending.alone.items():
                sending.handles[at] = member.enqueue().job
            return sending.finish(send_all(mq, sending.in_bulk.values()))

    async def aenqueue(self) -> list[Job[R_co]]:
        """Async version of `enqueue`."""
        if not self.members:
            return []
        mq = self._mq()
        if any(map(_waits_for_other_member, self.members)):
            return [handles.job for handles in await asend_tops(mq, checked_tops(self.members))]
        with _GroupSend(self.members) as sending:
            for at, member in sending.alone.items():
                sending.handles[at] = (await member.aenqueue()).job
            return sending.finish(await asend_all(mq, sending.in_bulk.values()))

    def _mq(self) -> Client:
        mq = self.members[0].mq
        for member in self.members:
            # Check every member before sending any.
            member.check(mq)
        return mq


class _GroupSend:
    """Collects the handles of a group's independent members, and adds them to an error that interrupts the send.

    Its dicts are keyed by each member's index in the group.
    """

    def __init__(self, members: Sequence[Flow[Any]]) -> None:
        self.alone: dict[int, Flow[Any]] = {}
        self.in_bulk: dict[int, CallOrFlow[Any]] = {}
        self.handles: dict[int, Job[Any]] = {}
        is_ordered = has_ordered_flow(members)
        for at, member in enumerate(members):
            if member.children and not is_ordered:
                self.alone[at] = member
            else:
                self.in_bulk[at] = member if is_ordered else member.parent

    def finish(self, jobs: Sequence[Job[Any]], failed: Container[int] = ()) -> list[Job[Any]]:
        """Take the handles of the bulk send, except those at the indexes `failed`, and return all handles in order."""
        for index, (at, job) in enumerate(zip(self.in_bulk, jobs, strict=False)):
            if index not in failed:
                self.handles[at] = job
        return [self.handles[at] for at in sorted(self.handles)]

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _: object, error: BaseException | None, __: object) -> None:
        if isinstance(error, EchoMQError):
            error.added = (
                self.finish(error.jobs, error.errors) if isinstance(error, EnqueueManyError) else self.finish(())
            )
            error.add_note(
                f"{len(error.added):,} of the group's {len(self.alone) + len(self.in_bulk):,} members were sent: "
                "their handles are in this exception's `added` attribute"
            )


def _waits_for_other_member(member: Flow[Any]) -> bool:
    """Whether a job in this member of a group waits for a child that is part of another member.

    When several jobs wait for the same child, only the first of them has it in `children`.
    """
    sharing = [node for node in member.nodes() if node.internal_shared_child]
    return bool(
        {node.internal_shared_child for node in sharing}
        - {node.internal_shared_child for node in sharing if node.children}
    )


def flow(parent: Bound[R], children: Iterable[CallOrFlow[Any]]) -> Flow[R]:
    """Make a job wait for others: `flow(report.s(results()), [fetch.s(url) for url in urls])`.

    Args:
        parent: The call that runs last. Its `after` and `expires` count from the end of its last child.
        children: Calls or flows, in any queues. If one dies, so does the parent, unless the child is wrapped in
            `may_fail`.

    Raises:
        InvalidInputError: The flow has more than 100 levels, or a child has a deduplication key or an id.
    """
    below = tuple(map(_as_flow, _as_list("children", children)))
    return _checked_depth(_with_children(Flow(_bound(parent), ()), below))


def chord(children: Iterable[CallOrFlow[Any]] | Group[Any], then: Bound[R]) -> Flow[R]:
    """Run jobs in parallel, and then one more. It is `flow` with the children first.

    Example:
        ```python
        from echomq import chord, results
        from tasks import mq

        @mq.job
        def total(numbers: list[int]) -> int:
            return sum(numbers)

        chord([total.s([1, 2]), total.s([3])], total.s(results())).enqueue()
        ```
    """
    return flow(then, children.members if isinstance(children, Group) else children)


def group(*calls: CallOrFlow[R] | Iterable[CallOrFlow[R]]) -> Group[R]:
    """Send calls together: `group(fetch.s(a), fetch.s(b)).enqueue()` returns a handle for each.

    In a `chain`, each member waits for the job before the group, and the job after the group waits for them all.
    """
    flat: list[CallOrFlow[R]] = []
    for given in calls:
        if isinstance(given, Bound | Flow):
            flat.append(given)
        else:
            flat += _as_list("a group", given)
    return Group(tuple(_as_flow(call) for call in flat))


def may_fail(child: CallOrFlow[R]) -> Flow[R]:
    """Let a child die without failing its parent. Its result is then None."""
    return replace(_as_flow(child), on_death=OnDeath.IGNORE)


Link: TypeAlias = Bound[Any] | Flow[Any] | Group[Any]


@overload
def chain(first: CallOrFlow[R], /) -> Flow[R]: ...
@overload
def chain(first: Group[R], /) -> Group[R]: ...
@overload
def chain(first: Link, last: CallOrFlow[R], /) -> Flow[R]: ...
@overload
def chain(first: Link, last: Group[R], /) -> Group[R]: ...
@overload
def chain(first: Link, second: Link, last: CallOrFlow[R], /) -> Flow[R]: ...
@overload
def chain(first: Link, second: Link, last: Group[R], /) -> Group[R]: ...
@overload
def chain(first: Link, second: Link, third: Link, last: CallOrFlow[R], /) -> Flow[R]: ...
@overload
def chain(first: Link, second: Link, third: Link, last: Group[R], /) -> Group[R]: ...
@overload
def chain(first: Link, second: Link, third: Link, fourth: CallOrFlow[Any], /, *more: CallOrFlow[Any]) -> Flow[Any]: ...
@overload
def chain(first: Link, second: Link, third: Link, fourth: Link, /, *more: Link) -> Any: ...


def chain(first: Link, /, *steps: Link) -> Flow[Any] | Group[Any]:
    """Run calls, flows or groups one after another.

    If a job dies, so do all later ones, unless it is wrapped in `may_fail`. A chain that ends with a group gives a
    handle for each member.

    Raises:
        InvalidInputError: A group follows a group, or the chain is more than 100 jobs long.

    Example:
        ```python
        from echomq import chain, previous
        from tasks import mq

        @mq.job
        def double(n: int) -> int:
            return 2 * n

        chain(double.s(1), double.s(previous())).enqueue()
        ```
    """
    before = _members(first)
    for earlier, step in pairwise((first, *steps)):
        if isinstance(earlier, Group) and isinstance(step, Group):
            raise InvalidInputError("a group cannot follow a group in a chain: put a job between the two")
        after = (
            (_with_children(Flow(step, ()), before),) if isinstance(step, Bound) else _link_step(before, _members(step))
        )
        before = tuple(map(_checked_depth, after))
    return Group(before) if isinstance((first, *steps)[-1], Group) else before[0]


def _link_step(before: tuple[Flow[Any], ...], members: tuple[Flow[Any], ...]) -> tuple[Flow[Any], ...]:
    """Attach the next step of a chain (`members`) to the previous step (`before`), and return the attached members.

    Every job in `members` that has no children is made to wait for `before`.
    """
    starting = [
        node for member in members for node in member.nodes() if not node.children and not node.internal_shared_child
    ]
    if not members or any(node.internal_is_empty for node in starting):
        raise InvalidInputError(
            "an empty group or chord can only be the first step of a chain: omit it when it is empty"
        )
    if len(starting) > 1 and len(before) != 1:
        raise InvalidInputError(
            f"a group cannot follow a group in a chain, and the flow of {call_text(members[0].parent)} begins with "
            "one: put a job between the two"
        )
    if len(starting) > MOST_SHARING:
        raise InvalidInputError(
            f"a group of {len(starting):,} jobs follows another step in a chain, but at most {MOST_SHARING:,} are "
            "allowed there: enqueue the jobs from that step instead"
        )
    number = next(_shared_child_numbers) if len(starting) > 1 else 0
    waiting: Iterator[Flow[Any]] = iter(
        [replace(_with_children(starting[0], before), _shares_child=number)]
        + [replace(node, _shares_child=number) for node in starting[1:]]
    )

    def with_dependencies(node: Flow[Any]) -> Flow[Any]:
        if node.children:
            return replace(node, children=tuple(map(with_dependencies, node.children)))
        return node if node.internal_shared_child else next(waiting)

    return tuple(with_dependencies(member if len(members) == 1 else _checked_child(member)) for member in members)


def _members(step: Link) -> tuple[Flow[Any], ...]:
    return step.members if isinstance(step, Group) else (_as_flow(step),)


def _as_list(label: str, given: Iterable[T]) -> list[T]:
    if isinstance(given, Bound | Flow) or not isinstance(given, Iterable):
        raise InvalidInputError(f"{label} must be a list of calls such as send.s(...), not {given!r:.200}")
    return list(given)


def _as_flow(step: CallOrFlow[R]) -> Flow[R]:
    return step if isinstance(step, Flow) else Flow(_bound(step), ())


def _bound(call: Bound[R]) -> Bound[R]:
    if not isinstance(call, Bound):
        raise InvalidInputError(
            f"a flow must consist of calls such as send.s(...), not {type(call).__name__}: {call!r:.200}"
        )
    return call


def _checked_child(child: Flow[R]) -> Flow[R]:
    if refusal := child.parent.options.refusal(Use.CHILD, "only the last job of a flow can have"):
        raise InvalidInputError(f"{call_text(child.parent)} has {refusal}")
    return child


def _with_children(parent: Flow[R], children: tuple[Flow[Any], ...]) -> Flow[R]:
    """Make a call wait for children."""
    call = parent.parent
    for place, takes in call.takes:
        if takes == TakesFrom.ONE.value and len(children) != 1:
            raise InvalidInputError(
                f"{argument_text(call, place)} is previous(), which needs exactly one preceding job, but there are "
                f"{len(children)}: use results() to get a list of their results"
            )
    if call.options.newest_wins:
        raise InvalidInputError(
            f"{call_text(call)} would replace another flow's last job, but not the jobs before that: remove "
            "debounce(...) or replace=True"
        )
    # With no children, the call can be sent like an ordinary job. Its payload keeps the placeholders, which the worker
    # fills with empty results.
    if not children:
        return Flow(structs.replace(call, takes=()), (), parent.on_death, _is_empty=True)
    return Flow(call, tuple(map(_checked_child, children)), parent.on_death)


def _checked_depth(root: Flow[R]) -> Flow[R]:
    if (depth := _depth(root)) > MAX_LEVELS:
        raise InvalidInputError(
            f"the flow of {call_text(root.parent)} is {depth} levels deep; at most {MAX_LEVELS} are allowed: enqueue "
            "the rest from one of its jobs"
        )
    return root


def _depth(root: Flow[Any]) -> int:
    return 1 + max((_depth(child) for child in root.children), default=0)
