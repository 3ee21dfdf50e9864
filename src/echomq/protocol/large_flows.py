"""Add a single-queue flow that is too large for one call, in several short steps but all-or-nothing (protocol §8).

The sender checks the ids and uploads the flow in parts, which are deleted if the sender is refused or dies. The last
part makes the flow *accepted*. The sender then has the server build the jobs; if the sender dies at this stage, a
worker of the queue finishes the build.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from hashlib import sha256
from itertools import chain
from typing import Final, NamedTuple

from echomq.protocol.call import Arg, Call, Plan, Reply
from echomq.protocol.errors import (
    DisconnectedError,
    InvalidInputError,
    ReplicationError,
    ServerError,
    StateError,
    from_reply,
    without_not_sent,
)
from echomq.protocol.keys import keys
from echomq.protocol.replies import Admission, as_flag, as_int, as_list, as_text
from echomq.protocol.scripts import script

UPLOAD_TTL_MS: Final = 60_000
"""How long the server waits for a flow's next part."""

UPLOAD_TRIES: Final = 3
"""The maximum number of times that a sender tries an upload whose parts expire or are deleted."""

REFUSALS: Final = (ServerError, InvalidInputError)
"""The errors of a call that certainly did not run, on a connection that still works."""

_CHECK = script("flow_check")
_UPLOAD = script("flow_upload")
_BUILD = script("flow_build")
_ABANDON = script("flow_abandon")


class NodeArgs(NamedTuple):
    """A flow node as script arguments.

    `link` is the node's failure policy, followed by the parent's queue if the parent is in another queue.
    """

    id: str
    payload: bytes
    parent: str
    link: str
    children: int
    options: tuple[tuple[str, Arg], ...] = ()
    """The node's job options, as (name, value) pairs for new_job.lua."""


_Parts = Sequence[Sequence[NodeArgs]]


def flow_arguments(nodes: Sequence[NodeArgs]) -> list[Arg]:
    """Return the arguments of `flow_add.lua`."""
    args: list[Arg] = [arg for node in nodes for arg in node[:5]]
    options = [arg for node in nodes for pair in node.options for arg in (node.id, *pair)]
    return [*args, "", *options] if options else args


def add_in_steps(queue: str, parts: _Parts, *, is_checked: bool = False) -> Plan[Mapping[str, Admission]]:
    """Add a flow part by part, and return each node's outcome by id. `parts` must list parents before children.

    `is_checked` means that the caller has already checked the ids, and that every node counts as new.
    """
    k, root, digest = keys(queue), parts[0][0].id, _digest(parts)
    stored, adding = k.flow_parts(digest), k.flow_adding

    def upload(number: int) -> Call[bool]:
        args = (digest, number, len(parts), UPLOAD_TTL_MS, *flow_arguments(parts[number - 1]))
        return Call("flow add", (stored, adding), args, as_flag, _UPLOAD, subject=root)

    def build(outcomes: Mapping[str, Admission]) -> Plan[None]:
        try:
            yield from _build(adding, digest, root, outcomes)
        except DisconnectedError as error:
            raise interrupted_error(root, error) from error

    # Retry the upload if its parts disappear, which happens if this sender stalls, or if another sender finishes adding
    # the same flow.
    for _ in range(UPLOAD_TRIES):
        if is_checked:
            outcomes = {node.id: Admission.ADMITTED for part in parts for node in part}
        else:
            outcomes = yield from _check(stored, parts)
        try:
            for number in range(1, len(parts)):
                if (yield upload(number)):
                    break
            # Always send the last part, even if the server has already accepted the flow, so that the sender waits for
            # the replicas.
            accepted = yield upload(len(parts))
        except ReplicationError:
            # Finish building the flow before raising, because a ReplicationError tells the caller that the flow exists
            # on the primary.
            yield from build(outcomes)
            raise
        except REFUSALS:
            if (yield abandon_upload(stored, digest)):
                raise
            accepted = True  # the server accepted the flow in an earlier try
        if accepted:
            yield from build(outcomes)
            return outcomes
    raise StateError(
        f"flow {root} was not added: in each of {UPLOAD_TRIES} tries, its first parts expired or were deleted before "
        "the last one arrived; add it again",
        reply="",
    )


def abandon_upload(stored: str, digest: str) -> Call[bool]:
    """Delete the uploaded parts of a flow that the server refused, to free their memory.

    If the server has already accepted the flow, keep the parts and return False.
    """
    return Call("flow abandon", (stored,), (digest,), as_flag, _ABANDON, subject=digest)


def finish_accepted(queue: str) -> Plan[None]:
    """Build the queue's accepted flows, whose senders may have died. Costs one plain command if there is none."""
    adding = keys(queue).flow_adding
    if (yield Call("flow adding", (adding,), (), as_int, command="LLEN", subject=queue)):
        yield from _build(adding, "", queue, {})


def _digest(parts: _Parts) -> str:
    """Return a content hash that identifies the flow, so that adding it again resumes the same upload."""
    digest = sha256()
    for node in chain.from_iterable(parts):
        digest.update(f"{node.id} {node.parent} {node.link} {node.children} {len(node.payload)} ".encode())
        digest.update(node.payload + repr(node.options).encode() if node.options else node.payload)
    return digest.hexdigest()[:32]


def _decode_check_reply(reply: Reply) -> list[tuple[bool, bool, str]]:
    return [(as_flag(settled), as_flag(exists), as_text(why)) for settled, exists, why in map(as_list, as_list(reply))]


def conflict_error(job_id: str, why: str) -> ServerError:
    """The refusal that `flow_add.lua` gives for an id that belongs to another job."""
    return from_reply(f"EMQSTATE flow add {job_id} {why}", verb="flow add", subject=job_id)


def interrupted_error(root: str, error: DisconnectedError) -> DisconnectedError:
    """Build the error for an interrupted add. The server may have the flow, even if the failed call was never sent."""
    if isinstance(error, ReplicationError):
        return ReplicationError(str(error), root)
    return DisconnectedError(f"flow {root} was interrupted, and may still run: {without_not_sent(error)}", sent=True)


def _check(stored: str, parts: _Parts) -> Plan[dict[str, Admission]]:
    """Find which nodes are new, and refuse what `flow_add.lua` would refuse if it saw all parts at once."""
    outcomes = {node.id: Admission.DUPLICATE for part in parts for node in part}
    existing_parents: list[NodeArgs] = []
    new_children: Counter[str] = Counter()
    for part in parts:
        args = tuple(arg for node in part for arg in (node.id, node.parent, node.children))
        found = yield Call("flow add", (stored,), args, _decode_check_reply, _CHECK, subject=part[0].id)
        if not found:
            return dict.fromkeys(outcomes, Admission.DUPLICATE)
        for node, (settled, exists, why) in zip(part, found, strict=True):
            if settled and outcomes[node.parent] is Admission.DUPLICATE:
                continue
            if why:
                raise conflict_error(node.id, why)
            if not exists:
                outcomes[node.id] = Admission.ADMITTED
                new_children[node.parent] += 1
            elif node.children:
                existing_parents.append(node)
    for node in existing_parents:
        if new_children[node.id] == node.children:
            raise conflict_error(node.id, "has other children")
    return outcomes


def _build(adding: str, digest: str, subject: str, outcomes: Mapping[str, Admission]) -> Plan[None]:
    """Have the server create the jobs of an accepted flow, one batch per call, until all of them exist.

    The last call has `outcomes` as its result, so that observers of calls see them.
    """
    step = Call("flow add", (adding,), (digest,), lambda more: None if more else outcomes, _BUILD, subject=subject)
    while (yield step) is None:
        pass
