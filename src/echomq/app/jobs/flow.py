"""Flows (protocol §8): `flow(parent.s(...), [child.s(...), ...])`, `chain`, `chord`, `group` and `may_fail`.

These only build values; nothing is sent until `enqueue`. A parent waits for its children, and gets their results
through `previous()`, `results()` or `current_job().children()`.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from typing import Any, Generic, TypeAlias, TypeVar, cast, overload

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
from echomq.protocol.verbs.flows import MAX_LEVELS, Node, OnDeath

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
    """A job and the children it waits for. `R_co` is the job's return type. Flows nest up to 8 levels deep."""

    parent: Bound[R_co]
    children: tuple[Flow[Any], ...]
    on_death: OnDeath = OnDeath.FAIL_PARENT
    """What happens to this job's own parent if this job dies."""

    def __repr__(self) -> str:
        return f"<flow of {self.parent.job.name} and {len(list(self.nodes())) - 1} jobs before it>"

    def enqueue(self) -> FlowJobs[R_co]:
        """Enqueue the jobs, all or none, and return their handles.

        Raises like a job's `enqueue`. An interrupted flow is resent, which is safe. If that fails too, a
        note on the error gives the parent's id.
        """
        self.mq.warn_on_a_loop("enqueue")
        if self._expires():
            self.mq.server_ms()  # the payloads use this reading
        node = self._node()
        return self._jobs(node, self.mq.run(_add_plan(node)))

    async def aenqueue(self) -> FlowJobs[R_co]:
        """Async version of `enqueue`."""
        if self._expires():
            await self.mq.aserver_ms()
        node = self._node()
        return self._jobs(node, await self.mq.arun(_add_plan(node)))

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
            if each.parent.takes and not each.children:
                place, takes = each.parent.takes[0]
                raise InvalidInputError(
                    f"{argument_text(each.parent, place)} is {source_text(takes)}, and no job is before it: give it "
                    "children by flow(...), a step before it by chain(...), or a value"
                )

    def _expires(self) -> bool:
        return any(each.parent.options.expires_ms is not None for each in self.nodes())

    def _node(self) -> Node:
        if not self.children:
            raise InvalidInputError(
                f"{call_text(self.parent)} waits for nothing: a flow has one child or more; use enqueue"
            )
        self.check(self.mq)
        ids = iter(minter.mint_many(len(list(self.nodes()))))
        return self._with_ids(next(ids), ids)

    def _with_ids(self, own_id: str, ids: Iterator[str]) -> Node:
        # Siblings get ascending ids, because their results are ordered by id.
        children = [next(ids) for _ in self.children]
        nodes = [child._with_ids(job_id, ids) for child, job_id in zip(self.children, children, strict=True)]  # noqa: SLF001  (of its own class)
        return Node(self.parent.queue, own_id, self.parent.payload, tuple(nodes), self.on_death)

    def _jobs(self, node: Node, taken: set[str]) -> FlowJobs[R_co]:
        sent = send_of(self.parent.job, self.parent.options, node.queue)
        job = handle_of(
            self.mq, sent, Admitted(Admission.DUPLICATE if node.id in taken else Admission.ADMITTED, node.id)
        )
        below = zip(self.children, node.children, strict=True)
        return FlowJobs(job, tuple(child._jobs(part, taken) for child, part in below))  # noqa: SLF001  (of its own class)


CallOrFlow: TypeAlias = Bound[R] | Flow[R]


@dataclass(frozen=True, slots=True)
class Group(Generic[R_co]):
    """Independent calls that are sent together."""

    members: tuple[Flow[R_co], ...]

    def enqueue(self) -> list[Job[R_co]]:
        """Enqueue all members and return their handles in order. A flow's handle is that of its last job.

        Flows are sent first and raise like `Flow.enqueue`; the rest raise like `EchoMQ.enqueue_many`.
        """
        mq = self._mq()
        mq.warn_on_a_loop("enqueue")
        of_flows = iter([each.enqueue().job for each in self.members if each.children])
        of_calls = iter(send_all(mq, [each.parent for each in self.members if not each.children]))
        return [next(of_flows if each.children else of_calls) for each in self.members]

    async def aenqueue(self) -> list[Job[R_co]]:
        """Async version of `enqueue`."""
        mq = self._mq()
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
    `may_fail`. Raises `InvalidInputError` for no children, more than 8 levels, or a call with a time, lane or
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

    If a group starts a `chain`, the second step waits for all its members.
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
    return replace(_as_flow(child), on_death=OnDeath.IGNORE)


First: TypeAlias = Bound[Any] | Flow[Any] | Group[Any]


@overload
def chain(first: First, last: Bound[R], /) -> Flow[R]: ...
@overload
def chain(first: First, second: Bound[Any], last: Bound[R], /) -> Flow[R]: ...
@overload
def chain(first: First, second: Bound[Any], third: Bound[Any], last: Bound[R], /) -> Flow[R]: ...
@overload
def chain(
    first: First, second: Bound[Any], third: Bound[Any], fourth: Bound[Any], /, *more: Bound[Any]
) -> Flow[Any]: ...


def chain(first: First, /, *steps: Bound[Any]) -> Flow[Any]:
    """Run jobs in sequence: `chain(fetch.s(url), parse.s(previous()), store.s(previous(), table="pages"))`.

    If a job dies, so do all later ones. Only the first step may be a flow or a group, and there may be at most 8 steps;
    otherwise this raises `InvalidInputError`.
    """
    if not steps:
        raise InvalidInputError("a chain has two steps or more: enqueue a call that is alone")
    before: tuple[Flow[Any], ...] = first.members if isinstance(first, Group) else (_as_flow(first),)
    for step in steps:
        given = cast("object", step)  # whatever the annotation says
        if isinstance(given, Group):
            raise InvalidInputError("a group can only begin a chain: no two jobs can wait for the same one")
        if isinstance(given, Flow):
            last = call_text(cast("Flow[Any]", step).parent)
            raise InvalidInputError(
                f"the flow of {last} can only begin a chain, for it waits for jobs of its own already: make "
                "it the first step"
            )
        before = (_checked(Flow(_bound(step), before)),)
    return before[0]


def _add_plan(root: Node) -> Plan[set[str]]:
    """Add the flow, retrying if a reply is lost. Return the ids that were taken: those jobs are left alone."""
    reply_lost = False
    for left in reversed(range(_TRIES)):
        try:
            given = yield from cast("Plan[dict[str, Admission]]", flows.add(root))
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
    return step if isinstance(step, Flow) else _checked(Flow(_bound(step), ()))


def _bound(call: Bound[R]) -> Bound[R]:
    if not isinstance(call, Bound):
        raise InvalidInputError(
            f"a flow is made of calls such as send.s(...), not {type(call).__name__}: {call!r:.200}"
        )
    if refusal := call.options.refusal(
        Use.FLOW, "no job of a flow can have, for it runs once those before it are done"
    ):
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
