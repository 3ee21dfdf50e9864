"""Sends a planned flow, whole or not at all (protocol §8). It gives the jobs their ids, and repeats a lost send.

For jobs that are in no flow, see `sending.py`.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from echomq.app.client.backend import Backend, Connected
from echomq.app.client.planned import Planned
from echomq.app.client.send_options import NO_OPTIONS
from echomq.app.client.shared_key_warning import warn_of_sharer
from echomq.app.client.watched_sends import WatchedSend
from echomq.identity.errors import InvalidInputError
from echomq.identity.minter import mint, minter
from echomq.protocol.call import Plan
from echomq.protocol.errors import DisconnectedError, Refusal, ServerFullError, StateError, WireError, decode_refusal
from echomq.protocol.large_flows import interrupted_error
from echomq.protocol.replies import Admission
from echomq.protocol.verbs import flows
from echomq.protocol.verbs.admission import NO_MAP, Admitted, Options, sharer_in
from echomq.protocol.verbs.flows import Node

_TRIES: Final = 3
"""How many times to send a flow if the reply is lost. Resending is safe (protocol §8)."""

FlowSent = tuple[tuple[Node, ...], Admitted]
"""A flow's jobs with their ids, and its last job, or the job that holds its key."""


def send_flow(mq: Connected, tops: Sequence[Planned]) -> FlowSent:
    """Enqueue one flow, given as its last job or as the members of the group that it ends with."""
    if (eager := mq.backend.eager) is not None:
        nodes = _Numbering(tops, mint(), 0).nodes
        return nodes, eager._admit_flow(tops, nodes)  # noqa: SLF001  # pyright: ignore[reportPrivateUsage]
    with WatchedSend(mq, (each.job for each in tops)):
        return mq.run(flow_plan(mq.backend, tops))


async def asend_flow(mq: Connected, tops: Sequence[Planned]) -> FlowSent:
    """Async version of `send_flow`."""
    if (eager := mq.backend.eager) is not None:
        nodes = _Numbering(tops, mint(), 0).nodes
        return nodes, await eager._aadmit_flow(tops, nodes)  # noqa: SLF001  # pyright: ignore[reportPrivateUsage]
    with WatchedSend(mq, (each.job for each in tops)):
        return await mq.arun(flow_plan(mq.backend, tops))


def flow_plan(backend: Backend, tops: Sequence[Planned], minted: str = "", link: Options = NO_MAP) -> Plan[FlowSent]:
    """Add a flow. Its last job gets any id `minted` for it, unless it has one, and the `link` to a job that gathers."""
    clock, expires = backend.server_clock, any(each.job.options.expires_ms is not None for each in _all_of(tops))
    if expires and backend.test is None and clock.is_stale:
        yield from clock.read()
    nodes = _Numbering(tops, minted, clock.now_ms() if expires else 0, link).nodes
    return nodes, (yield from _add(tops[0], nodes))


def _all_of(siblings: Sequence[Planned]) -> list[Planned]:
    found = list(siblings)
    for each in found:
        found += each.job.children
    return found


class _Numbering:
    """Turns planned jobs into the nodes that the server takes."""

    def __init__(self, tops: Sequence[Planned], minted: str, now_ms: int, link: Options = NO_MAP) -> None:
        chosen = tops[0].job.options.id
        # Ids that are minted together are consecutive, by which the picture of a flow finds its jobs.
        first, *others = minter.mint_many(len(_all_of(tops)))
        self._ids: Iterator[str] = iter(others if chosen else [minted or first, *others])
        self._now_ms = now_ms
        self._shared: dict[int, dict[str, str]] = {}
        """The options of each job that several wait for, by their number."""
        self.nodes, options = self._siblings(tops)
        options[0].update({**link, "once": "1"} if chosen else link)

    def _siblings(self, siblings: Sequence[Planned]) -> tuple[tuple[Node, ...], list[dict[str, str]]]:
        """Return the nodes and their options, to which the caller may still add."""
        nodes: list[Node] = []
        all_options: list[dict[str, str]] = []
        beside = 0  # the number of a child that the sibling before this one waits for
        # Siblings get ascending ids, because their results are ordered by id.
        for each, job_id in [(each, each.job.options.id or next(self._ids)) for each in siblings]:
            job, sent = each.job, each.job.options
            children: tuple[Node, ...] = ()
            options, payload = (
                {} if sent is NO_OPTIONS else dict(sent.for_server),
                sent.with_expiry(each.payload, self._now_ms),
            )
            shares_child = bool(each.shares) and not job.children and each.shares == beside
            if job.children:
                children, their_options = self._siblings(job.children)
                self._shared[each.shares] = their_options[0]
            elif each.shares and not shares_child:
                self._share(each, job_id, options)
            if sent.expires_ms is not None and (children or each.shares):
                options["expires_in"] = str(sent.expires_ms)
            beside = each.shares if children or shares_child else 0
            priority = int(options.pop("priority", 0))  # where older workers find it, if they finish adding the flow
            nodes.append(Node(job.queue, job_id, payload, children, each.on_death, shares_child, priority, options))
            all_options.append(options)
        return tuple(nodes), all_options

    def _share(self, each: Planned, job_id: str, options: dict[str, str]) -> None:
        if (shared := self._shared.get(each.shares)) is None:
            raise InvalidInputError(f"job {each.job.name!r} waits for a step of a chain: send the whole chain")
        shared["also"] = "\0".join(filter(None, (shared.get("also"), each.job.queue, job_id)))
        options["shares"] = "1"


def _add(top: Planned, nodes: Sequence[Node]) -> Plan[Admitted]:
    root, reply_lost = nodes[0], False
    added = Admitted(Admission.ADMITTED, root.id)
    for left in reversed(range(_TRIES)):
        try:
            verdicts = yield from flows.add_tops(nodes)
        except ServerFullError:
            if not (reply_lost and (yield from flows.was_added(root))):
                raise
            return added  # the first try is what filled the server
        except StateError as error:
            refusal, said = decode_refusal(error.reply)
            if refusal is not Refusal.FLOW_HELD:
                raise
            holder, _, other = said.partition(" ")
            warn_of_sharer(top.job.name, sharer_in([holder.encode(), other.encode()]), root.options)
            return added if reply_lost and holder == root.id else Admitted(Admission.DUPLICATE, holder)
        except WireError as error:
            reply_lost |= isinstance(error, DisconnectedError) and error.sent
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
            return added if reply_lost else Admitted(verdicts[root.id], root.id)
    raise AssertionError("unreachable")
