"""Flows (protocol §8): `flow(parent.s(...), [child.s(...), ...])`, `chain`, `chord`, `group` and `may_fail`.

These only build values; nothing is sent until `enqueue`. A parent waits for its children, and gets their results
through `previous()`, `results()` or `current_job().children()`.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import pairwise
from typing import Any, Generic, TypeAlias, TypeVar, overload

from echomq.app.client.client import Client
from echomq.app.client.job_handle import Job
from echomq.app.client.send_options import Use
from echomq.app.client.sending import may_have_run
from echomq.app.jobs.bulk_send import asend_all, send_all
from echomq.app.jobs.job_function import Bound, argument_text, call_text, handle_of, send_of
from echomq.app.payload.placeholders import TakesFrom, source_text
from echomq.app.times import Seconds
from echomq.identity.errors import InvalidInputError
from echomq.identity.minter import minter
from echomq.protocol.call import Plan
from echomq.protocol.errors import DisconnectedError, ServerFullError, WireError
from echomq.protocol.large_flows import interrupted_error
from echomq.protocol.replies import Admission
from echomq.protocol.verbs import flows
from echomq.protocol.verbs.admission import Admitted
from echomq.protocol.verbs.flows import MAX_LEVELS, MOST_SHARING, Node, OnDeath

R = TypeVar("R")
R_co = TypeVar("R_co", covariant=True)
T = TypeVar("T")

_TRIES = 3
"""How many times to send a flow if the reply is lost. Resending is safe (protocol §8)."""


@dataclass(frozen=True, slots=True)
class FlowJobs(Generic[R_co]):
    """The jobs of a flow that the server has accepted, as a tree."""

    job: Job[R_co]
    """The parent job. The flow ends when it ends."""
    children: tuple[FlowJobs[Any], ...]
    """The parent's children, in the order they were given."""

    def __iter__(self) -> Iterator[Job[Any]]:
        """Every job of the flow, a parent before its children."""
        yield self.job
        for child in self.children:
            yield from child

    async def result(self, timeout: Seconds | None = None) -> R_co:  # noqa: ASYNC109  (as `Job.result`)
        """Wait for the result of the flow's last job. See `Job.result`."""
        return await self.job.result(timeout)

    def get(self, timeout: Seconds | None = None) -> R_co:
        """Blocking version of `result`. See `Job.get`."""
        return self.job.get(timeout)


@dataclass(frozen=True, slots=True)
class Flow(Generic[R_co]):
    """A job and the children it waits for. `R_co` is the job's return type. Flows nest up to 100 levels deep."""

    parent: Bound[R_co]
    children: tuple[Flow[Any], ...]
    on_death: OnDeath = OnDeath.FAIL_PARENT
    """What happens to this job's own parent if this job dies."""
    _shares_child: bool = False
    """It is a later member of a group in a chain, and waits for the step that the first member has as its child."""

    def __repr__(self) -> str:
        return f"<flow of {self.parent.job.name} and {len(list(self.nodes())) - 1} jobs before it>"

    def enqueue(self) -> FlowJobs[R_co]:
        """Enqueue the jobs, all or none, and return their handles.

        Raises like a job's `enqueue`. An interrupted flow is resent, which is safe. If that fails too, a
        note on the error gives the parent's id.
        """
        self.mq.warn_on_a_loop("enqueue")
        return _enqueue((self,))[0]

    async def aenqueue(self) -> FlowJobs[R_co]:
        """Async version of `enqueue`."""
        return (await _aenqueue((self,)))[0]

    @property
    def mq(self) -> Client:
        """The app that the jobs belong to."""
        return self.parent.job.mq

    def nodes(self) -> Iterator[Flow[Any]]:
        """Yield this flow and all its descendants, parents first."""
        yield self
        for child in self.children:
            yield from child.nodes()

    def check(self, mq: Client) -> None:
        """Raise `InvalidInputError` if a job belongs to another app, or has a placeholder but no children."""
        for each in self.nodes():
            if each.mq is not mq:
                raise InvalidInputError(
                    f"{call_text(each.parent)} belongs to another EchoMQ than the others: jobs that are sent "
                    "together are of one; send it by itself"
                )
            if each.parent.takes and not _waits(each):
                place, takes = each.parent.takes[0]
                raise InvalidInputError(
                    f"{argument_text(each.parent, place)} is {source_text(takes)}, and no job is before it: give it "
                    "children by flow(...), a step before it by chain(...), or a value"
                )


def _waits(each: Flow[Any]) -> bool:
    return bool(each.children) or _shares(each)


def _shares(each: Flow[Any]) -> bool:
    return each._shares_child  # noqa: SLF001  # pyright: ignore[reportPrivateUsage]


def _enqueue(tops: Sequence[Flow[R]]) -> list[FlowJobs[R]]:
    """Enqueue one flow, given as its last job or as the members of the group that it ends with."""
    mq = tops[0].mq
    if _expires(tops):
        mq.server_ms()  # the payloads use this reading
    nodes = _checked_nodes(tops)
    return _handles(tops, nodes, mq.run(_add_plan(nodes)))


async def _aenqueue(tops: Sequence[Flow[R]]) -> list[FlowJobs[R]]:
    mq = tops[0].mq
    if _expires(tops):
        await mq.aserver_ms()
    nodes = _checked_nodes(tops)
    return _handles(tops, nodes, await mq.arun(_add_plan(nodes)))


def _expires(tops: Sequence[Flow[Any]]) -> bool:
    return any(each.parent.options.expires_ms is not None for top in tops for each in top.nodes())


def _checked_nodes(tops: Sequence[Flow[Any]]) -> tuple[Node, ...]:
    if not tops[0].children:
        raise InvalidInputError(
            f"{call_text(tops[0].parent)} waits for nothing: a flow has one child or more; use enqueue"
        )
    for top in tops:
        top.check(tops[0].mq)
    return _nodes(tops, iter(minter.mint_many(sum(1 for top in tops for _ in top.nodes()))))


def _nodes(siblings: Sequence[Flow[Any]], ids: Iterator[str]) -> tuple[Node, ...]:
    # Siblings get ascending ids, because their results are ordered by id.
    own = [(each, next(ids)) for each in siblings]
    return tuple(
        Node(
            each.parent.queue,
            job_id,
            each.parent.payload,
            _nodes(each.children, ids),
            each.on_death,
            _shares(each),
            each.parent.options.priority or 0,
        )
        for each, job_id in own
    )


def _handles(siblings: Sequence[Flow[R]], nodes: Sequence[Node], taken: set[str]) -> list[FlowJobs[R]]:
    found: list[FlowJobs[R]] = []
    for each, node in zip(siblings, nodes, strict=True):
        sent = send_of(each.parent.job, each.parent.options, node.queue)
        verdict = Admission.DUPLICATE if node.id in taken else Admission.ADMITTED
        job = handle_of(each.mq, sent, Admitted(verdict, node.id))
        found.append(FlowJobs(job, tuple(_handles(each.children, node.children, taken))))
    return found


CallOrFlow: TypeAlias = Bound[R] | Flow[R]


@dataclass(frozen=True, slots=True)
class Group(Generic[R_co]):
    """Calls that are sent together: independent ones, or the members of the group that a chain ends with."""

    members: tuple[Flow[R_co], ...]

    def enqueue(self) -> list[Job[R_co]]:
        """Enqueue all members and return their handles in order. A flow's handle is that of its last job.

        Flows are sent first and raise like `Flow.enqueue`; the rest raise like `EchoMQ.enqueue_many`.
        """
        mq = self._mq()
        mq.warn_on_a_loop("enqueue")
        if any(map(_shares, self.members)):
            return [each.job for each in _enqueue(self.members)]
        of_flows = iter([each.enqueue().job for each in self.members if each.children])
        of_calls = iter(send_all(mq, [each.parent for each in self.members if not each.children]))
        return [next(of_flows if each.children else of_calls) for each in self.members]

    async def aenqueue(self) -> list[Job[R_co]]:
        """Async version of `enqueue`."""
        mq = self._mq()
        if any(map(_shares, self.members)):
            return [each.job for each in await _aenqueue(self.members)]
        of_flows = iter([(await each.aenqueue()).job for each in self.members if each.children])
        of_calls = iter(await asend_all(mq, [each.parent for each in self.members if not each.children]))
        return [next(of_flows if each.children else of_calls) for each in self.members]

    def _mq(self) -> Client:
        if not self.members:
            raise InvalidInputError("a group has one call or more")
        mq = self.members[0].mq
        for each in self.members:
            # Check every member before sending any.
            each.check(mq)
        return mq


def flow(parent: Bound[R], children: Iterable[CallOrFlow[Any]]) -> Flow[R]:
    """Make a job wait for others: `flow(report.s(results()), [fetch.s(url) for url in urls])`.

    `children` are calls or flows, in any queues. If a child dies so does the parent, unless the child is wrapped in
    `may_fail`. Raises `InvalidInputError` for no children, more than 100 levels, or a call with a time, lane or
    deduplication key (protocol §8).
    """
    below = tuple(_as_flow(child) for child in _as_list("children", children))
    if not below:
        raise InvalidInputError(
            f"{call_text(_bound(parent))} waits for nothing: give its flow one child or more, or enqueue it"
        )
    return _checked(Flow(_bound(parent), below))


def chord(children: Iterable[CallOrFlow[Any]] | Group[Any], then: Bound[R]) -> Flow[R]:
    """Like `flow`, with the children first: `chord([fetch.s(a), fetch.s(b)], total.s(results()))`."""
    return flow(then, children.members if isinstance(children, Group) else children)


def group(*calls: CallOrFlow[R] | Iterable[CallOrFlow[R]]) -> Group[R]:
    """Send calls together: `group(fetch.s(a), fetch.s(b)).enqueue()` returns a handle for each.

    In a `chain`, each member waits for the step before the group, and the step after it waits for them all.
    """
    flat: list[CallOrFlow[R]] = []
    for each in calls:
        if isinstance(each, Bound | Flow):
            flat.append(each)
        else:
            flat += _as_list("a group", each)
    if not flat:
        raise InvalidInputError("a group has one call or more")
    return Group(tuple(_as_flow(each) for each in flat))


def may_fail(child: CallOrFlow[R]) -> Flow[R]:
    """Let a child die without failing its parent. Its result is then None."""
    # A gather takes calls with a time or a lane, so whatever takes this checks the options.
    return replace(Flow(child, ()) if isinstance(child, Bound) else _as_flow(child), on_death=OnDeath.IGNORE)


Link: TypeAlias = Bound[Any] | Flow[Any] | Group[Any]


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
    """Run jobs in sequence: `chain(fetch.s(url), parse.s(previous()), store.s(previous(), table="pages"))`.

    A group may stand anywhere but after another. A chain that ends with one gives a handle for each member. If a job
    dies, so do all later ones, unless it `may_fail`. Only the first step may be a flow, and there may be at most 100
    steps; otherwise this raises `InvalidInputError`.
    """
    if not steps:
        raise InvalidInputError("a chain has two steps or more: enqueue a call that is alone")
    before = _members(first)
    for earlier, step in pairwise((first, *steps)):
        if isinstance(earlier, Group) and isinstance(step, Group):
            raise InvalidInputError("a group cannot follow a group in a chain: put a job between the two")
        leader, *others = members = _members(step)
        if waiting := next(filter(_waits, members), None):
            raise InvalidInputError(
                f"the flow of {call_text(waiting.parent)} can only begin a chain, for it waits for jobs of its own "
                "already: make it the first step"
            )
        if len(members) > MOST_SHARING:
            raise InvalidInputError(
                f"a group of {len(members):,} follows a step of a chain; at most {MOST_SHARING:,} are allowed: let "
                "that step enqueue them"
            )
        before = (_checked(replace(leader, children=before)), *(replace(each, _shares_child=True) for each in others))
    return Group(before) if isinstance(steps[-1], Group) else before[0]


def _members(step: Link) -> tuple[Flow[Any], ...]:
    return step.members if isinstance(step, Group) else (_as_flow(step),)


def _add_plan(tops: Sequence[Node]) -> Plan[set[str]]:
    """Add the flow, retrying if a reply is lost. Return the ids that were taken: those jobs are left alone."""
    root, reply_lost = tops[0], False
    for left in reversed(range(_TRIES)):
        try:
            (given,) = yield from flows.add_bulk(tops)
        except ServerFullError:
            if not (reply_lost and (yield from flows.was_added(root))):
                raise
            return set()  # the first try is what filled the server
        except WireError as error:
            reply_lost |= may_have_run(error)
            note = f"the flow's last job is {root.id} in {root.queue}: if that exists, the whole flow runs"
            if isinstance(error, DisconnectedError):
                if left:
                    continue
                if reply_lost and not error.sent:
                    interrupted = interrupted_error(root.id, error)
                    interrupted.add_note(note)
                    raise interrupted from error
            error.add_note(note)
            raise
        else:
            # The ids are new, so whatever a repeat finds under them is its own first try.
            return set() if reply_lost else {each for each in given if given[each] is Admission.DUPLICATE}
    raise AssertionError("unreachable")


def _as_list(what: str, given: Iterable[T]) -> list[T]:
    if isinstance(given, Bound | Flow) or not isinstance(given, Iterable):
        raise InvalidInputError(f"{what} must be a list of calls such as send.s(...), not {given!r:.200}")
    return list(given)


def _as_flow(step: CallOrFlow[R]) -> Flow[R]:
    if isinstance(step, Flow):
        _bound(step.parent)
        return step
    return _checked(Flow(_bound(step), ()))


def _bound(call: Bound[R]) -> Bound[R]:
    if not isinstance(call, Bound):
        raise InvalidInputError(
            f"a flow is made of calls such as send.s(...), not {type(call).__name__}: {call!r:.200}"
        )
    if refusal := call.options.refusal(Use.FLOW, "no job of a flow or group can have"):
        raise InvalidInputError(f"{call_text(call)} has {refusal}")
    return call


def _checked(each: Flow[R]) -> Flow[R]:
    for place, takes in each.parent.takes:
        # A call without children may still get some later.
        if each.children and takes == TakesFrom.ONE.value and len(each.children) != 1:
            raise InvalidInputError(
                f"{argument_text(each.parent, place)} is previous(), the result of the one job before it, and "
                f"{len(each.children)} jobs are before it: take results(), the list of theirs"
            )
    if (depth := _levels(each)) > MAX_LEVELS:
        raise InvalidInputError(
            f"the flow of {call_text(each.parent)} is {depth} levels deep; at most {MAX_LEVELS} are allowed: let "
            "one of its jobs enqueue the rest"
        )
    return each


def _levels(each: Flow[Any]) -> int:
    return 1 + max((_levels(child) for child in each.children), default=0)
