"""Sends a planned flow, completely or not at all (protocol §8).

This assigns the jobs' ids, assigns others if one is taken, and resends the flow if the reply is lost. For jobs outside
flows, see `sending.py`.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from echomq.app.client.backend import Backend, Connected
from echomq.app.client.own_id_conflicts import unless_conflict
from echomq.app.client.planned import Planned
from echomq.app.client.receipts import new_token
from echomq.app.client.send_options import NO_OPTIONS
from echomq.app.client.send_order import with_later_ids
from echomq.app.client.watched_sends import WatchedSend
from echomq.helpers.interruptions import uninterrupted
from echomq.identity.errors import InvalidInputError
from echomq.identity.minter import mint, minter
from echomq.protocol.call import Plan
from echomq.protocol.errors import DisconnectedError, Refusal, ServerFullError, StateError, WireError, decode_refusal
from echomq.protocol.large_flows import conflict_error, interrupted_error
from echomq.protocol.replies import Admission
from echomq.protocol.verbs import flows
from echomq.protocol.verbs.admission import NO_MAP, Admitted, Options, fresh_ids, function_name
from echomq.protocol.verbs.flows import Node

_TRIES: Final = 3
"""How many times to send a flow if the reply is lost. Resending is safe (protocol §8)."""
_MAX_STEP: Final = 1_024
"""The most by which ids that were assigned in advance are raised for one new try."""

FlowSent = tuple[tuple[Node, ...], Admitted]
"""A sent flow's jobs with their ids, and the server's reply.

The reply has the id of the flow's last job, or of an existing job with the same dedup key or own id.
"""


@uninterrupted
def send_flow(mq: Connected, tops: Sequence[Planned], minted: str = "") -> FlowSent:
    """Enqueue one flow, given as its last job or as the members of the group that it ends with.

    If the handle of the first of those exists already, `minted` is its id.
    """
    if (eager := mq.backend.eager) is not None:
        nodes = _Numbering(tops, minted, 0).nodes
        return nodes, unless_conflict(mq, tops[0].job, eager.internal_admit_flow(tops, nodes))
    with WatchedSend(mq, (top.job for top in tops)):
        nodes, admitted = mq.run(flow_plan(mq.backend, tops, minted))
        return nodes, unless_conflict(mq, tops[0].job, admitted)


async def asend_flow(mq: Connected, tops: Sequence[Planned]) -> FlowSent:
    """Async version of `send_flow`."""
    if (eager := mq.backend.eager) is not None:
        nodes = _Numbering(tops, mint(), 0).nodes
        return nodes, unless_conflict(mq, tops[0].job, await eager.internal_aadmit_flow(tops, nodes))
    with WatchedSend(mq, (top.job for top in tops)):
        nodes, admitted = await mq.arun(flow_plan(mq.backend, tops))
        return nodes, unless_conflict(mq, tops[0].job, admitted)


def flow_plan(backend: Backend, tops: Sequence[Planned], minted: str = "", link: Options = NO_MAP) -> Plan[FlowSent]:
    """Add a flow.

    Its last job gets the id `minted`, if that is given and the job has no id yet. If another job gathers the flow,
    `link` holds the options that make the last job a child of that job.

    If the server refuses the flow because an id belongs to another job, the flow is sent again with other ids.
    """
    clock, expires = (
        backend.server_clock,
        any(planned.job.options.expires_ms is not None for planned in _with_descendants(tops)),
    )
    if expires and backend.test is None and clock.is_stale:
        yield from clock.read()
    other_ids, step = fresh_ids(f"the flow of job {tops[0].job.name!r}", mint), 1
    while True:
        nodes = _Numbering(tops, minted, clock.now_ms() if expires else 0, link).nodes
        try:
            admitted = yield from _add(tops[0], nodes)
        except StateError as error:
            refusal, taken = decode_refusal(error.reply)
            if refusal is not Refusal.FLOW_ID_TAKEN:
                raise
        else:
            return nodes, admitted
        job, other_id = replace(tops[0].job, children=with_later_ids(tops[0].job.children, step)), next(other_ids)
        if taken == nodes[0].id:  # otherwise the last job keeps a given id, which the caller may have passed on
            job, minted = replace(job, options=replace(job.options, id=job.options.id and other_id)), ""
        tops, step = [replace(tops[0], job=job), *with_later_ids(tops[1:], step)], min(2 * step, _MAX_STEP)


def check_flow(tops: Sequence[Planned]) -> set[str]:
    """Raise `InvalidInputError` if sending this flow would, without sending it. Return its queues."""
    flows.add_tops(_Numbering(tops, "", 0).nodes)
    return {planned.job.queue for planned in _with_descendants(tops)}


def _with_descendants(siblings: Sequence[Planned]) -> list[Planned]:
    found = list(siblings)
    for planned in found:
        found += planned.job.children
    return found


class _Numbering:
    """Assigns ids to planned jobs, and converts them to the nodes that are sent to the server."""

    def __init__(self, tops: Sequence[Planned], minted: str, now_ms: int, link: Options = NO_MAP) -> None:
        chosen = tops[0].job.options.id
        # Ids that are minted together are consecutive. The flow diagram relies on this to find the flow's jobs.
        first, *others = minter.mint_many(len(_with_descendants(tops)))
        self._ids: Iterator[str] = iter(others if chosen else [minted or first, *others])
        self._now_ms = now_ms
        self._shared: dict[int, dict[str, str]] = {}
        """The options of each child that has several parents, keyed by those parents' `Planned.shares` number.

        Each further parent is recorded in these options.
        """
        self.nodes, options = self._siblings(tops)
        # The server knows an upload by its contents. A token keeps it apart from an equal flow that has the same ids by
        # chance. A flow with a given id gets none, so that all of its senders share one upload.
        options[0].update(link, **({"minted": "1", "once": "1"} if chosen else {"minted": new_token()}))

    def _siblings(self, siblings: Sequence[Planned]) -> tuple[tuple[Node, ...], list[dict[str, str]]]:
        """Return the siblings' nodes and their option dicts, which the caller may still extend."""
        nodes: list[Node] = []
        all_options: list[dict[str, str]] = []
        previous_shares = 0  # the previous sibling's `Planned.shares`, if a child can be shared with it
        # Siblings get ascending ids, because their results are ordered by id.
        for planned, job_id in [(sibling, sibling.job.options.id or next(self._ids)) for sibling in siblings]:
            job, sent = planned.job, planned.job.options
            children: tuple[Node, ...] = ()
            options, payload = (
                {} if sent is NO_OPTIONS else dict(sent.for_server),
                sent.with_expiry(planned.payload, self._now_ms),
            )
            shares_child = bool(planned.shares) and not job.children and planned.shares == previous_shares
            if job.children:
                children, child_options = self._siblings(job.children)
                self._shared[planned.shares] = child_options[0]
            elif planned.shares and not shares_child:
                self._share(planned, job_id, options)
            if sent.expires_ms is not None and (children or planned.shares):
                options["expires_in"] = str(sent.expires_ms)
            previous_shares = planned.shares if children or shares_child else 0
            # Move the priority from the options to the node's own field, where a worker that has to finish adding the
            # flow looks for it.
            priority = int(options.pop("priority", 0))
            nodes.append(Node(job.queue, job_id, payload, children, planned.on_death, shares_child, priority, options))
            all_options.append(options)
        return tuple(nodes), all_options

    def _share(self, planned: Planned, job_id: str, options: dict[str, str]) -> None:
        if (shared := self._shared.get(planned.shares)) is None:
            raise InvalidInputError(
                f"job {planned.job.name!r} depends on an earlier step of a chain: send the whole chain"
            )
        shared["also"] = "\0".join(filter(None, (shared.get("also"), planned.job.queue, job_id)))
        options["shares"] = "1"


def _try_to_add(top: Planned, nodes: Sequence[Node], *, reply_lost: bool) -> Plan[Admitted]:
    """Send the flow once. If its last job's id is in use, decide whether that means that the flow was sent before."""
    root = nodes[0]
    try:
        admitted = Admitted((yield from flows.add_tops(nodes))[root.id], root.id)
    except StateError as error:
        refusal, detail = decode_refusal(error.reply)
        if refusal is not Refusal.FLOW_HELD:
            raise
        holder, _, other = detail.partition(" ")
        if holder == root.id and not (reply_lost or top.job.options.id):
            raise conflict_error(root.id, "is taken") from error
        if reply_lost or top.job.options.id:
            yield from flows.was_added(root)  # unlike a refusal, this call waits until the replicas have the flow
        admitted = Admitted(Admission.DUPLICATE, holder, function_name(other.encode()))
    return Admitted(Admission.ADMITTED, root.id) if reply_lost and admitted.id == root.id else admitted


def _add(top: Planned, nodes: Sequence[Node]) -> Plan[Admitted]:
    root, reply_lost = nodes[0], False
    for tries_left in reversed(range(_TRIES)):
        try:
            return (yield from _try_to_add(top, nodes, reply_lost=reply_lost))
        except ServerFullError:
            if not (reply_lost and (yield from flows.was_added(root))):
                raise
            # The first try added the flow, and the server has since become too full to accept the resend.
            return Admitted(Admission.ADMITTED, root.id)
        except WireError as error:
            reply_lost |= isinstance(error, DisconnectedError) and error.sent
            note = (
                f"the flow's last job is {root.id} in queue {root.queue}: if that job exists, the whole flow will run"
            )
            if isinstance(error, DisconnectedError):
                if tries_left:
                    continue
                if reply_lost and not error.sent:
                    interrupted = interrupted_error(root.id, error)
                    interrupted.add_note(note)
                    raise interrupted from error
            error.add_note(note)
            raise
    raise AssertionError("unreachable")
