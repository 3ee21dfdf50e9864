"""`Flow`: a job and the jobs that it waits for, as a value (protocol §8). The functions of `flow.py` build one."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Generic, TypeAlias, TypeVar

from echomq.app import migration_hints
from echomq.app.client.client import Client
from echomq.app.client.flow_sending import FlowSent, asend_flow, send_flow
from echomq.app.client.job_handle import Job
from echomq.app.client.planned import Planned, new_send
from echomq.app.jobs.job_function import Bound, argument_text, call_text, handle_of
from echomq.app.payload.placeholders import source_text
from echomq.app.time_arguments import Seconds
from echomq.helpers.text import counted
from echomq.identity.errors import InvalidInputError
from echomq.protocol.replies import Admission
from echomq.protocol.verbs.flows import Node, OnDeath

R = TypeVar("R")
R_co = TypeVar("R_co", covariant=True)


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
        """Async version of `get`."""
        return await self.job.result(timeout)

    def get(self, timeout: Seconds | None = None) -> R_co:
        """Wait for the flow's last job, and return its result. It waits and raises as that job's own `get` does."""
        return self.job.get(timeout)


@dataclass(frozen=True, slots=True)
class Flow(Generic[R_co]):
    """A job and the children that it waits for, ready to be sent. `Flow[R]` has the return type of that job.

    Attributes:
        parent: The call that runs last.
        children: The flows that it waits for. A single job is a flow without children.
    """

    parent: Bound[R_co]
    children: tuple[Flow[Any], ...]
    on_death: OnDeath = OnDeath.FAIL_PARENT
    """What happens to this job's own parent if this job dies."""
    _shares_child: int = 0
    """See `Planned.shares`."""
    _is_empty: bool = False

    def __repr__(self) -> str:
        return f"<flow of {self.parent.job.name} and {counted(len(list(self.nodes())) - 1, 'job')} before it>"

    def enqueue(self) -> FlowJobs[R_co]:
        """Enqueue the jobs, all or none, and return their handles.

        Raises like a job's `enqueue`. An interrupted flow is resent, which is safe. If that fails too, a
        note on the error gives the parent's id. If another job holds the parent's key or id, nothing is added.
        """
        self.mq.warn_on_a_loop("enqueue")
        tops = checked_tops((self,))
        if not self.children and not self._shares_child:
            return FlowJobs(self.parent.enqueue(), ())
        return send_tops(self.mq, tops)[0]

    async def aenqueue(self) -> FlowJobs[R_co]:
        """Async version of `enqueue`."""
        tops = checked_tops((self,))
        if not self.children and not self._shares_child:
            return FlowJobs(await self.parent.aenqueue(), ())
        return (await asend_tops(self.mq, tops))[0]

    @property
    def mq(self) -> Client:
        """The app that the jobs belong to."""
        return self.parent.job.mq

    @property
    def internal_shared_child(self) -> int:
        """The number that identifies the child that this job shares with other parents, or 0 if there is none."""
        return self._shares_child

    @property
    def internal_is_empty(self) -> bool:
        """Whether the job was given an empty list of children, so that its `results()` is an empty list."""
        return self._is_empty

    def nodes(self) -> Iterator[Flow[Any]]:
        """Yield this flow and all its descendants, parents first."""
        yield self
        for child in self.children:
            yield from child.nodes()

    def check(self, mq: Client) -> None:
        """Raise `InvalidInputError` if a job belongs to another app, or has a placeholder but no children."""
        for node in self.nodes():
            if node.mq is not mq:
                raise InvalidInputError(
                    f"{call_text(node.parent)} belongs to another EchoMQ app than the other jobs: send it separately"
                )
            if node.parent.takes and not (node.children or node.internal_shared_child):
                place, takes = node.parent.takes[0]
                raise InvalidInputError(
                    f"{argument_text(node.parent, place)} is {source_text(takes)}, but no job precedes it: add "
                    "children with flow(...) or an earlier step with chain(...), or pass a value"
                )


CallOrFlow: TypeAlias = Bound[R] | Flow[R]
"""A call such as `send.s(...)`, or a flow."""


def planned(flow: Flow[Any]) -> Planned:
    """Convert a flow to the `Planned` form that all send paths accept."""
    call = flow.parent
    children = tuple(map(planned, flow.children)) if flow.children else ()
    job = new_send(call.job.name, call.queue, call.options, call.job.defaults.result_ttl_ms, children)
    return Planned(job, call.encoded, flow.on_death, flow.internal_shared_child)


def has_ordered_flow(calls: Sequence[Flow[Any]]) -> bool:
    """Return whether any of `calls` is a flow that has children and contains a job in an ordered lane."""
    return any(node.parent.options.lane_ordered for call in calls if call.children for node in call.nodes())


def as_one(what: str, given: object, mq: Client) -> Planned:
    """Validate a single call, or a flow that ends in one job, and convert it to the `Planned` form for sending.

    `what` names the caller in error messages.
    """
    if not isinstance(given, Bound | Flow):
        raise InvalidInputError(
            f"{what} takes calls such as send.s(...), or flows that end with a single job, not "
            f"{type(given).__name__}: {given!r:.200}"
        )
    root: Flow[Any] = given if isinstance(given, Flow) else Flow(given, ())  # pyright: ignore[reportUnknownVariableType, reportUnknownArgumentType]
    if root.mq is not mq:
        raise InvalidInputError(
            f"{call_text(root.parent)} belongs to a different EchoMQ app: pass it to that app's {what}"
        )
    if not root.children:
        root.parent.check_complete()
    root.check(mq)
    return planned(root)


def checked_tops(tops: Sequence[Flow[Any]]) -> list[Planned]:
    """Validate one flow, and convert it to the `Planned` form for sending.

    `tops` holds the flow's last job, or the members of the group that the flow ends with.
    """
    for top in tops:
        top.check(tops[0].mq)
    return [planned(top) for top in tops]


def send_tops(mq: Client, tops: Sequence[Planned]) -> list[FlowJobs[Any]]:
    """Send the flow that `checked_tops` has returned, now or at the commit, and return its handles."""
    if mq.internal_transactions and (holder := mq.internal_transactions.holder()):
        return holder.flow(tops)
    return handles_of(mq, tops, send_flow(mq, tops))


async def asend_tops(mq: Client, tops: Sequence[Planned]) -> list[FlowJobs[Any]]:
    """Async version of `send_tops`."""
    if mq.internal_transactions and (held := await mq.internal_transactions.hold(send_tops, mq, tops)):
        return held
    return handles_of(mq, tops, await asend_flow(mq, tops))


def handles_of(mq: Client, tops: Sequence[Planned], sent: FlowSent) -> list[FlowJobs[Any]]:
    """Return the handles of a flow that was sent.

    If another job holds the flow's deduplication key or id, nothing was added, and the only handle is that job's.
    """
    nodes, admitted = sent
    if admitted.verdict is Admission.DUPLICATE:
        return [FlowJobs(handle_of(mq, tops[0].job, admitted), ())]
    return list(_handles(mq, tops, nodes))


def _handles(mq: Client, siblings: Sequence[Planned], nodes: Sequence[Node]) -> tuple[FlowJobs[Any], ...]:
    return tuple(
        FlowJobs(
            Job(node.id, sibling.job.name, node.queue, False, mq, sibling.job.result_ttl_ms > 0),
            _handles(mq, sibling.job.children, node.children) if node.children else (),
        )
        for sibling, node in zip(siblings, nodes, strict=True)
    )


migration_hints.advise_on(FlowJobs, migration_hints.ON_SENT_FLOWS)
