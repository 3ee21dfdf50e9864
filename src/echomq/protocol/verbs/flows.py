"""Flows: parents that wait for their children, in one queue or across queues (protocol §8).

A flow is a tree of `Node`s, in which siblings may share a child.

Within one queue, it is added whole or not at all: in one call, or by `large_flows`.
Otherwise `add` works level by level, parents first, and a full server can refuse only the root. If a call fails, adding
the same flow again resumes from there, and if nobody does, a worker finishes it from a copy (`flow_backups`). An id
that belongs to another job is refused before any job is added, since that job would never notify the parent.

An app's flow has the option `minted` on its root. Its ids are new, so an existing job never stands in for one of its
nodes. A taken id refuses the flow until the root is added, and afterwards makes the node's parents die.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from enum import Enum
from functools import partial
from itertools import chain, groupby
from typing import Literal

import msgspec

from echomq.protocol import flow_backups
from echomq.protocol.call import Arg, Call, Plan, Reply
from echomq.protocol.errors import (
    ID_TAKEN,
    DisconnectedError,
    EchoMQError,
    InvalidInputError,
    Refusal,
    ServerFullError,
    StateError,
    decode_refusal,
    refusal_of,
)
from echomq.protocol.keys import Subkey, check_queue, keys, keys_for_adding
from echomq.protocol.large_flows import (
    REFUSALS,
    UPLOAD_TRIES,
    NodeArgs,
    add_in_steps,
    conflict_error,
    finish_accepted,
    flow_arguments,
    interrupted_error,
)
from echomq.protocol.replies import (
    Admission,
    admissions,
    as_blobs,
    as_flag,
    as_int,
    as_list,
    as_pairs,
    as_text,
    as_texts,
)
from echomq.protocol.scanning import scan_pairs
from echomq.protocol.scripts import Script, script
from echomq.protocol.validation import check_job, integer, payload_of, priority_in, priority_of
from echomq.protocol.verbs.admission import Options

__all__ = [
    "MAX_LEVELS",
    "Doubted",
    "Node",
    "OnDeath",
    "Relayed",
    "add",
    "add_bulk",
    "children_values",
    "deliver",
    "failures",
    "ignored_failures",
    "offer",
    "outbox",
    "outstanding",
    "reject",
    "rejected",
    "settle",
    "withdraw",
]

MAX_LEVELS = 100
"""How many levels deep a flow may be."""

MOST_SHARING = 1_000
"""The maximum number of parents that may share a child. When the child ends, one script adds a notice per parent."""

_NODES_PER_CALL = 100
"""The maximum number of flow nodes that one call sends."""
_BYTES_PER_CALL = 256 * 1024
"""The most bytes of payloads or results in one call, unless a single one is larger."""

_ADD = script("flow_add")
_ADD_REST = script("flow_add_rest")
_ROOM = script("flow_room")
_VALUES = script("flow_values")
_DELIVER = script("flow_deliver")
_RECORDED = script("flow_recorded")
_REJECT = script("flow_reject")
_ID_CONFLICTS = script("flow_id_conflicts")
_EXISTING_CHILDREN = script("flow_existing_children")
_WITHDRAW = script("flow_withdraw")


class OnDeath(Enum):
    """What a child's death means to its parent."""

    FAIL_PARENT = "fp"
    IGNORE = "id"


@dataclass(frozen=True, slots=True)
class Node:
    """A job of a flow, and the jobs it waits for."""

    queue: str
    id: str
    payload: bytes | str
    children: tuple[Node, ...] = ()
    on_death: OnDeath = field(default=OnDeath.FAIL_PARENT)
    shares_child: bool = False
    """Whether this node, which lists no children, shares a child with a sibling.

    It then waits for the only child of the nearest earlier sibling that has one.
    """
    priority: int = 0
    options: Options = field(default_factory=dict[str, str], hash=False)
    """The job's options, named as in `flow_add.lua`.

    A parent's delay and expiry count from when its children end. Only a root may have a deduplication key.
    """


@dataclass(frozen=True, slots=True)
class _SharedChild(Node):
    also: str = ""
    """The child's additional parents, encoded as in the row's `also` field (protocol §8)."""


_NodeAndParent = tuple[Node, Node | None]
"""A node and its parent, which is None for a top-level node."""
_RepeatCheck = Callable[[], Plan[bool]]
"""Asks the server whether another client may have added nodes of the flow that this client is adding."""


def _checked(node: Node) -> Node:
    if not isinstance(node, Node):
        raise InvalidInputError(f"each node of a flow must be a Node, not {type(node).__name__}: {node!r:.200}")
    check_queue(node.queue)
    check_job(node.id)
    payload_of(node.payload)
    if node.priority != 0:
        priority_of("priority", node.priority)
    if not isinstance(node.children, tuple):
        raise InvalidInputError(f"children of {node.id} must be a tuple of Nodes, not {type(node.children).__name__}")
    if not isinstance(node.on_death, OnDeath):
        raise InvalidInputError(f"on_death of {node.id} must be an OnDeath, not {node.on_death!r}")
    return node


def _link_shared_children(siblings: Sequence[Node]) -> list[Node]:
    """Validate siblings, and record on each shared child which of the siblings are its additional parents."""
    linked: list[Node] = []
    sharing: list[Node] = []
    for node in map(_checked, reversed(siblings)):
        if node.shares_child and not node.children:
            sharing.append(node)
        elif node.shares_child or (sharing and len(node.children) != 1):
            raise InvalidInputError(
                f"{node.id} has {len(node.children)} children, but a child can be shared only if it is its parent's "
                "only child"
            )
        elif len(sharing) >= MOST_SHARING:
            raise InvalidInputError(
                f"{len(sharing) + 1:,} jobs of a flow wait for the same job, but at most {MOST_SHARING:,} may do so: "
                "have that job enqueue them instead"
            )
        elif sharing:
            child, also = (
                _checked(node.children[0]),
                "\0".join(f"{sibling.queue}\0{sibling.id}" for sibling in sharing[::-1]),
            )
            shared = _SharedChild(
                child.queue,
                child.id,
                child.payload,
                child.children,
                child.on_death,
                False,
                child.priority,
                child.options,
                also,
            )
            linked += [*sharing, replace(node, children=(shared,))]
            sharing = []
        else:
            linked.append(node)
    if sharing:
        raise InvalidInputError(f"{sharing[-1].id} has shares_child set, but no earlier sibling has a child to share")
    return linked[::-1]


def _levels(tops: Sequence[Node], seen: set[str]) -> list[list[_NodeAndParent]]:
    """Validate a flow and split it into levels. A cycle shows up as a repeated id.

    `tops` is the flow's root, followed by any nodes that share the root's child. Those nodes form a separate level.
    """
    root = tops[0]
    levels: list[list[_NodeAndParent]] = []
    level: list[_NodeAndParent] = [(node, None) for node in _link_shared_children(tops)]
    while level:
        if len(levels) == MAX_LEVELS:
            raise InvalidInputError(f"flow {root.id} is deeper than {MAX_LEVELS} levels, at {level[0][0].id}")
        # Move a shared child down to a later level until all its parents are placed, however deep they are.
        late = {
            node.id for node, _ in level if "also" in node.options and not seen.issuperset(_additional_parent_ids(node))
        }
        next_level: list[_NodeAndParent] = [placed for placed in level if placed[0].id in late]
        level = [placed for placed in level if placed[0].id not in late]
        for node, parent in level:
            if node.id in seen:
                raise _repeated_id_error(root, node, parent, levels)
            seen.add(node.id)
            next_level += [(child, node) for child in _link_shared_children(node.children)] if node.children else ()
        levels.append(level)
        level = next_level
    if not root.children:
        raise InvalidInputError(
            f"flow {root.id} has no children, but a parent needs at least one; use enqueue for a single job"
        )
    return levels if len(tops) == 1 else [levels[0][:1], levels[0][1:], *levels[1:]]


def _additional_parent_ids(node: Node) -> list[str]:
    """Return the ids in a node's `also` option: its additional parents that are not siblings of its first parent."""
    return node.options["also"].split("\0")[1::2]


def _repeated_id_error(
    root: Node, node: Node, parent: Node | None, levels: Sequence[Sequence[_NodeAndParent]]
) -> InvalidInputError:
    parent_of = {child.id: its_parent for child, its_parent in chain(*levels)}
    path = [node.id]
    while parent is not None:
        path.insert(0, parent.id)
        if parent.id == node.id:
            return InvalidInputError(
                f"flow {root.id} has a cycle: {node.id} is its own descendant ({' > '.join(path)}), and would wait "
                "for itself; use a different id for the descendant"
            )
        parent = parent_of.get(parent.id)
    return InvalidInputError(
        f"flow {root.id} contains the id {node.id} twice: each node is a separate job, and needs a unique id"
    )


def _parts(nodes: Iterable[_NodeAndParent]) -> Iterator[list[_NodeAndParent]]:
    """Split nodes into parts that the server handles in one short step each."""
    part: list[_NodeAndParent] = []
    total = 0
    for placed in nodes:
        size = len(payload_of(placed[0].payload))
        if part and (len(part) == _NODES_PER_CALL or total + size > _BYTES_PER_CALL):
            yield part
            part, total = [], 0
        part.append(placed)
        total += size
    yield part


def _node_args(node: Node, parent: Node | None) -> NodeArgs:
    link = ""
    if parent:
        link = node.on_death.value + (parent.queue if parent.queue != node.queue else "")
    options = dict(node.options)
    if isinstance(node, _SharedChild):
        options["also"] = "\0".join(filter(None, (node.also, options.get("also"))))
    if node.priority:
        options["priority"] = str(node.priority)
    parent_id = parent.id if parent else ""
    return NodeArgs(node.id, payload_of(node.payload), parent_id, link, _waits_for(node), tuple(options.items()))


def _waits_for(node: Node) -> int:
    return len(node.children) or int(node.shares_child or "shares" in node.options)


def _add_call(how: Script, queue: str, nodes: Sequence[_NodeAndParent], copy: str = "") -> Call[tuple[Admission, ...]]:
    args = tuple(flow_arguments([_node_args(*placed) for placed in nodes]))
    return Call("flow add", (copy or keys(queue).pending,), args, admissions, how, subject=nodes[0][0].id)


def _flags_and_unread(reply: Reply) -> tuple[list[bool], int]:
    flags, unread = as_list(reply)
    return [as_flag(item) for item in as_list(flags)], as_int(unread)


def _existing_children(queue: str, nodes: Sequence[tuple[Node, Node]]) -> Plan[set[str]]:
    found: set[str] = set()
    names, subject = (keys(queue).outbox,), nodes[0][0].id
    args = [arg for node, parent in nodes for arg in (node.id, parent.id, parent.queue)]
    unread: Arg = ""
    while unread != 0 and len(found) < len(nodes):
        call = Call("flow there", names, (unread, *args), _flags_and_unread, _EXISTING_CHILDREN, subject=subject)
        flags, unread = yield call
        found.update(node.id for (node, _), exists in zip(nodes, flags, strict=True) if exists)
    return found


class Need(Enum):
    """Whether a parent still needs a child."""

    WAITS = 0
    SETTLED = 1
    NO_PARENT = 2


def _needs(reply: Reply) -> tuple[Need, ...]:
    return tuple(Need(as_int(item)) for item in as_list(reply))


def _recorded(parent: Node, children: Sequence[str]) -> Call[tuple[Need, ...]]:
    k = keys(parent.queue)
    subkeys: tuple[Subkey, ...] = ("processed", "failed", "unsuccessful", "dependencies", "result")
    names = (k.job(parent.id), *(k.subkey(parent.id, subkey) for subkey in subkeys))
    return Call("flow recorded", names, tuple(children), _needs, _RECORDED, subject=parent.id)


def _id_conflicts(queue: str, nodes: Sequence[_NodeAndParent], *, is_minted: bool) -> Call[tuple[str, ...]]:
    args: list[Arg] = []
    for node, parent in nodes:
        elsewhere = parent.queue if parent and parent.queue != queue else ""
        args += (node.id, parent.id if parent else "", elsewhere, _waits_for(node))
    if is_minted:
        args.append("minted")
    return Call("flow strangers", (keys(queue).pending,), tuple(args), as_texts, _ID_CONFLICTS, subject=nodes[0][0].id)


def _needed(placed: _NodeAndParent, parent_of: Mapping[str, Node | None]) -> Plan[bool]:
    """Whether a node of a flow still has to be added.

    It does not if an ancestor has already finished, or has already recorded the outcome of the node's branch.
    """
    node, parent = placed
    while parent is not None:
        (need,) = yield _recorded(parent, [node.id])
        if need is not Need.NO_PARENT:
            return need is Need.WAITS
        node, parent = parent, parent_of.get(parent.id)
    return True


def _refuse_id_conflicts(root: Node, levels: Iterable[Sequence[_NodeAndParent]]) -> Plan[None]:
    """Refuse a flow that uses another job's id, before the first of the calls that add it."""
    whole, is_minted = list(chain(*levels)), "minted" in root.options
    parent_of = {node.id: parent for node, parent in whole}
    for queue in dict.fromkeys(node.queue for node, _ in whole):
        in_queue = [placed for placed in whole if placed[0].queue == queue]
        for start in range(0, len(in_queue), _NODES_PER_CALL):
            nodes = in_queue[start : start + _NODES_PER_CALL]
            for placed, why in zip(nodes, (yield _id_conflicts(queue, nodes, is_minted=is_minted)), strict=True):
                if why and is_minted and (yield from was_added(root)):
                    return  # the jobs may be those of an earlier try, and the call that adds the root decides that
                if why and (is_minted or (yield from _needed(placed, parent_of))):
                    raise conflict_error(placed[0].id, why)


def _add_batch(
    how: Script, queue: str, nodes: Sequence[_NodeAndParent], outcomes: Mapping[str, Admission]
) -> Plan[dict[str, Admission]]:
    """Add one batch of nodes. If an id was taken meanwhile, raise a `StateError` that names the parent left waiting."""
    try:
        verdicts = yield _add_call(how, queue, nodes)
    except StateError as error:
        _, taken = decode_refusal(error.reply)
        parent = next((parent for node, parent in nodes if node.id == taken), None)
        if parent is None or parent.id not in outcomes:
            raise
        raise StateError(
            f"{error}; the flow was only partly added, so {parent.id} in queue {parent.queue} will wait forever: "
            "remove it with remove_job, or free the id and add the same flow again",
            reply=error.reply,
        ) from error
    return dict(zip((node.id for node, _ in nodes), verdicts, strict=True))


def _already_added(queue: str, nodes: Sequence[_NodeAndParent], outcomes: Mapping[str, Admission]) -> Plan[set[str]]:
    """Return the ids of the nodes that an earlier try has already added, for parents that exist in another queue.

    The child's queue is checked first and the parent's second. A child that ends in the meantime, and whose notice
    moves from one queue to the other, is then seen in at least one of them.
    """
    asked = [
        (node, parent)
        for node, parent in nodes
        if parent and parent.queue != queue and outcomes[parent.id] is Admission.DUPLICATE
    ]
    if not asked:
        return set()
    known = yield from _existing_children(queue, asked)
    missing: dict[str, tuple[Node, list[str]]] = {}
    for node, parent in asked:
        if node.id not in known:
            missing.setdefault(parent.id, (parent, []))[1].append(node.id)
    for parent, children in missing.values():
        needs = yield _recorded(parent, children)
        known |= {child for child, need in zip(children, needs, strict=True) if need is not Need.WAITS}
    return known


def _parents_of(placed: _NodeAndParent) -> dict[str, str]:
    """Return the queue of each of a node's parents, by the parent's id."""
    also = str(dict(_node_args(*placed).options).get("also", "")).split("\0")
    parents = dict(zip(also[1::2], also[::2], strict=False))
    return parents if (first := placed[1]) is None else {first.id: first.queue} | parents


def _add_minted_batch(
    queue: str, nodes: Sequence[_NodeAndParent], outcomes: dict[str, Admission], is_repeat: _RepeatCheck | None
) -> Plan[list[_NodeAndParent]]:
    """Add the nodes whose ids are free, and return those whose ids belong to other jobs. Fills `outcomes`.

    An existing job is the flow's own if it has reported, or will report, to the node's parent. For a top-level node,
    which has no parent, it counts as the flow's own if the node can have been added before.
    """
    first, its_parent = nodes[0]
    marked = replace(first, options={**first.options, "skip_existing": "1"})
    outcomes |= yield from _add_batch(_ADD_REST, queue, [(marked, its_parent), *nodes[1:]], outcomes)
    existing = [placed for placed in nodes if outcomes[placed[0].id] is Admission.DUPLICATE]
    taken: list[str] = []
    for parent, siblings in groupby(existing, key=lambda placed: placed[1]):
        children = tuple(node for node, _ in siblings)
        if parent is not None:
            taken += yield from unsent_children(replace(parent, children=children))
        elif is_repeat is not None and not (yield from is_repeat()):
            taken += (node.id for node in children)
    return [placed for placed in existing if placed[0].id in taken]


def _leave_out(nodes: Iterable[_NodeAndParent], left_out: set[str]) -> Plan[None]:
    """Record in `left_out` that these nodes cannot be added, and make their existing parents die with the reason."""
    for placed in nodes:
        left_out.add(child := placed[0].id)
        for parent, queue in _parents_of(placed).items():
            if parent not in left_out:
                # Ignore the child's own policy: it has no row, so only a dead parent shows that it never ran.
                yield deliver("\0".join(("", "fail", queue, parent, child, "fp", ID_TAKEN)).encode())


def _add_levels(
    levels: Sequence[Sequence[_NodeAndParent]], outcomes: dict[str, Admission], is_repeat: _RepeatCheck | None = None
) -> Plan[None]:
    """Add the levels below a root, so that each parent exists before its first child can end. Fills `outcomes`.

    In a `minted` flow, a node is left out if its id belongs to another job, or if one of its parents was left out.
    `flow_build.lua` has the same rule. Without `is_repeat`, any node can have been added before.
    """
    is_minted, left_out = "minted" in levels[0][0][0].options, set[str]()
    for level in levels[1:]:
        for queue in dict.fromkeys(node.queue for node, _ in level):
            for nodes in _parts(placed for placed in level if placed[0].queue == queue):
                dropped = [placed for placed in nodes if left_out and not left_out.isdisjoint(_parents_of(placed))]
                known = {node.id for node, _ in dropped} | (yield from _already_added(queue, nodes, outcomes))
                outcomes |= dict.fromkeys(known, Admission.DUPLICATE)
                rest = [placed for placed in nodes if placed[0].id not in known]
                if rest and is_minted:
                    dropped += yield from _add_minted_batch(queue, rest, outcomes, is_repeat)
                elif rest:
                    outcomes |= yield from _add_batch(_ADD_REST, queue, rest, outcomes)
                yield from _leave_out(dropped, left_out)


def _accept(
    levels: Sequence[Sequence[_NodeAndParent]], digest: str, parts: Sequence[bytes]
) -> Plan[tuple[Admission, _RepeatCheck | None]]:
    """Store a flow's backup and add its root, unless the server of any of its queues is out of memory."""
    root, tries = levels[0][0][0], UPLOAD_TRIES
    for queue in dict.fromkeys(node.queue for node, _ in chain(*levels) if node.queue != root.queue):
        yield Call("flow room", (keys(queue).pending,), (), as_int, _ROOM, subject=root.id)
    while True:
        deadline_ms = yield from flow_backups.store(root.queue, root.id, digest, parts)
        try:
            verdicts: tuple[Admission, ...] = yield _add_call(
                _ADD, root.queue, levels[0], keys(root.queue).flow_backup(digest)
            )
        except StateError as error:
            # A flow is first uploaded as a backup, from which its jobs are added. Retry if that backup has disappeared,
            # which happens if this sender stalls, or if another sender finishes adding the same flow.
            if refusal_of(error) is not Refusal.NO_FLOW_COPY or not (tries := tries - 1):
                raise
        else:
            return verdicts[0], partial(flow_backups.is_taken_over, root.queue, digest, deadline_ms)


def _add_across_queues(levels: Sequence[Sequence[_NodeAndParent]]) -> Plan[Mapping[str, Admission]]:
    """Add a flow so that, once its root exists, the rest follows even if this process dies or a server fills up."""
    root, parts = levels[0][0][0], [_packed(part) for part in _parts(chain(*levels))]
    digest = flow_backups.digest_of(parts)
    try:
        verdict, is_repeat = yield from _accept(levels, digest, parts)
    except REFUSALS as error:
        may_be_own = isinstance(error, ServerFullError) or refusal_of(error) is Refusal.FLOW_HELD
        if (yield flow_backups.abandon(root.queue, digest)) or not may_be_own:
            raise
        verdict, is_repeat = Admission.DUPLICATE, None  # the server accepted the flow in an earlier try
    outcomes = {root.id: verdict}
    try:
        yield from _add_levels(levels, outcomes, is_repeat)
    except StateError:
        yield flow_backups.drop(root.queue, digest)
        raise
    except DisconnectedError as error:
        raise interrupted_error(root.id, error) from error
    except EchoMQError as error:
        error.add_note(
            f"flow {root.id} was only partly added; a worker of queue {root.queue} will add the rest when it can"
        )
        raise
    with suppress(EchoMQError):  # the flow is complete, and a worker will drop the backup
        yield flow_backups.drop(root.queue, digest)
    return outcomes


class _Packed(msgspec.Struct, array_like=True):
    """A node in a flow's backup."""

    queue: str
    id: str
    payload: bytes
    on_death: OnDeath
    parent: str | None
    shares_child: bool = False


def _packed(nodes: Iterable[_NodeAndParent]) -> bytes:
    # In the stored format, `shares_child` is omitted when false, and a node's priority and options are extra entries
    # under a fake parent id. Don't append values to an entry: the last release would ignore them without an error.
    entries: list[tuple[object, ...]] = []
    for node, parent in nodes:
        values = (node.queue, node.id, payload_of(node.payload), node.on_death, parent and parent.id)
        entries.append(values + (True,) * node.shares_child)
        if node.priority:
            entries.append(("", "", b"%d" % node.priority, node.on_death, f"priority {node.id}"))
        if node.options:
            entries.append(("", "", msgspec.json.encode(dict(node.options)), node.on_death, f"options {node.id}"))
    return msgspec.msgpack.encode(entries)


def _unpacked(parts: Sequence[bytes]) -> list[Node]:
    children: dict[str | None, list[Node]] = {}
    for part in reversed(parts):
        for packed in reversed(msgspec.msgpack.decode(part, type=list[_Packed])):
            below = tuple(reversed(children.pop(packed.id, [])))
            stated = children.pop(f"priority {packed.id}", None)
            priority = priority_in(payload_of(stated[0].payload)) if stated else 0
            stated = children.pop(f"options {packed.id}", None)
            options = msgspec.json.decode(stated[0].payload if stated else b"{}", type=dict[str, str])
            node = Node(
                packed.queue, packed.id, packed.payload, below, packed.on_death, packed.shares_child, priority, options
            )
            children.setdefault(packed.parent, []).append(node)
    return children[None][::-1]


def _add_below(tops: Sequence[Node]) -> Plan[None]:
    """Add the missing children of existing parents. Never add the root, which may have been removed on purpose."""
    root, levels = tops[0], _levels(tops, set())
    yield from _refuse_id_conflicts(root, levels[:1])
    # If the root was never added, skip the top-level nodes that share its child, because they would wait forever.
    if len(tops) == 1 or (yield from was_added(root)):
        yield from _add_levels(levels, {root.id: Admission.DUPLICATE})


def was_added(root: Node) -> Plan[bool]:
    """Whether a flow's root exists or has finished."""
    (need,) = yield _recorded(root, [root.children[0].id])
    return need is not Need.NO_PARENT


def live_children(parent: Node) -> Plan[set[str]]:
    """Find the children that have yet to end, or whose notice is still in their queue's outbox."""
    found: set[str] = set()
    for queue in dict.fromkeys(child.queue for child in parent.children):
        in_queue = [(child, parent) for child in parent.children if child.queue == queue]
        for start in range(0, len(in_queue), _NODES_PER_CALL):
            found |= yield from _existing_children(queue, in_queue[start : start + _NODES_PER_CALL])
    return found


def unsent_children(parent: Node) -> Plan[list[str]]:
    """Find the children of an existing parent that were never added.

    The parent is read last, so that a child that ends in the meantime is not mistaken for a missing one.
    """
    live = yield from live_children(parent)
    others, unsent = [child.id for child in parent.children if child.id not in live], list[str]()
    for start in range(0, len(others), _NODES_PER_CALL):
        part = others[start : start + _NODES_PER_CALL]
        unsent += [
            child for child, need in zip(part, (yield _recorded(parent, part)), strict=True) if need is Need.WAITS
        ]
    return unsent


def finish_interrupted(queue: str) -> Plan[None]:
    """Finish adding the queue's flows whose senders have died or given up. Costs one plain command if there is none."""
    names = (keys(queue).flow_adding, keys(queue).flow_backups)
    if not (yield Call("flow adding", names, (), as_int, command="EXISTS", subject=queue)):
        return
    yield from finish_accepted(queue)
    while backup := (yield from flow_backups.take(queue)):
        try:
            if backup.parts:
                yield from _add_below(_unpacked(backup.parts))
        except StateError, msgspec.DecodeError:
            yield flow_backups.drop(queue, backup.digest)
            raise
        yield flow_backups.drop(queue, backup.digest)


def _add_flows(flows: Sequence[list[list[_NodeAndParent]]]) -> Plan[tuple[Mapping[str, Admission], ...]]:
    outcomes: dict[str, Admission] = {}
    whole: dict[str, list[_NodeAndParent]] = {}
    spread: list[list[list[_NodeAndParent]]] = []
    for levels in flows:
        queues = {node.queue for node, _ in chain(*levels)}
        # If the root has a deduplication key, an own id or `once`, that decides whether the flow is added at all. Such
        # a root must be sent in the flow's first call, when the server can still refuse the whole flow.
        has_key = not levels[0][0][0].options.keys().isdisjoint(("dedup", "own_id", "once"))
        if len(queues) == 1 and not (has_key and (len(flows) > 1 or len(list(_parts(chain(*levels)))) > 1)):
            whole.setdefault(queues.pop(), []).extend(chain(*levels))
        else:
            spread.append(levels)
    if spread or len(whole) > 1:
        # Adding takes several calls, so check all ids for conflicts first. The root of a single flow can be skipped: it
        # is sent in the first call, which checks its own ids before writing.
        first = 1 if len(flows) == 1 else 0
        yield from _refuse_id_conflicts(flows[0][0][0][0], (level for levels in flows for level in levels[first:]))
    for queue, nodes in whole.items():
        parts = list(_parts(nodes))
        if len(parts) == 1:
            outcomes |= yield from _add_batch(_ADD, queue, nodes, {})
        else:
            root, args = nodes[0][0], [[_node_args(*placed) for placed in part] for part in parts]
            if is_minted := "minted" in root.options:
                yield from _refuse_id_conflicts(root, [nodes[1:]])
            outcomes |= yield from add_in_steps(queue, args, is_checked=is_minted)
    for levels in spread:
        outcomes |= yield from _add_across_queues(levels)
    return tuple({node.id: outcomes[node.id] for node, _ in chain(*levels)} for levels in flows)


def add_bulk(roots: Iterable[Node]) -> Plan[tuple[Mapping[str, Admission], ...]]:
    """Add several flows like `add`, with the same errors. The flows within one queue are added all or none.

    All flows are validated before any write, and ids must be unique across them. A root that shares the previous root's
    child belongs to that root's flow, and has no separate entry in the result.
    """
    seen: set[str] = set()
    tops: list[list[Node]] = []
    for root in map(_checked, roots):
        if not (root.shares_child and tops):
            tops.append([])
        tops[-1].append(root)
    return _add_checked([_levels(flow_tops, seen) for flow_tops in tops])


def add_tops(tops: Sequence[Node]) -> Plan[Mapping[str, Admission]]:
    """Like `add`, for a flow with several top-level jobs that share one child."""
    return _only(_add_checked([_levels(tops, set())]))


def _add_checked(flows: Sequence[list[list[_NodeAndParent]]]) -> Plan[tuple[Mapping[str, Admission], ...]]:
    for queue in {node.queue for levels in flows for node, _ in chain(*levels)}:
        keys_for_adding(queue)
    return _add_flows(flows)


def _only(plan: Plan[tuple[Mapping[str, Admission], ...]]) -> Plan[Mapping[str, Admission]]:
    (outcomes,) = yield from plan
    return outcomes


def add(root: Node) -> Plan[Mapping[str, Admission]]:
    """Add a flow and return each node's outcome by id. Existing nodes are left alone and give DUPLICATE.

    Before any write, raises `InvalidInputError` if the flow has no children, a repeated id or more than 100 levels, and
    `StateError` if an id belongs to another job. If such a job appears while a flow across queues is being added, a
    parent is left waiting; the error names it and says what to do (`remove_job`). After a `ServerFullError`, nothing
    from this call remains on the server.
    """
    return _only(add_bulk([root]))


def _by_child(reply: Reply) -> dict[str, bytes]:
    return {as_text(child): value for child, value in as_pairs(reply)}


def _record(queue: str, job_id: str, kind: Subkey) -> Call[dict[str, bytes]]:
    name = keys(queue).subkey(check_job(job_id), kind)
    return Call(f"flow {kind}", (name,), (), _by_child, command="HGETALL", subject=job_id)


def record_in_steps(
    queue: str, job_id: str, kind: Literal["processed", "expired", "unsuccessful"]
) -> Plan[dict[str, bytes]]:
    """Read one of a parent's hashes of child outcomes, page by page. Pages get smaller if the values are large."""
    name = keys(queue).subkey(check_job(job_id), kind)
    found: dict[str, bytes] = {}
    cursor, count = None, 20
    while cursor != b"0":
        cursor, page = yield scan_pairs(f"flow {kind}", "HSCAN", name, cursor, count, job_id)
        found.update((as_text(child), value) for child, value in page)
        count = min(1 + _BYTES_PER_CALL * len(page) // (1 + sum(len(value) for _, value in page)), 500)
    return found


def children_values(queue: str, job_id: str) -> Call[dict[str, bytes]]:
    """The results of a parent's children that are done, by child id.

    After an app's parent job has completed and its own result has expired, every value is `!expired`.
    """
    return Call("flow processed", (keys(queue).job(check_job(job_id)),), (), _by_child, _VALUES, subject=job_id)


def failures(queue: str, job_id: str) -> Call[dict[str, bytes]]:
    """The errors of the children whose death killed this parent, by child id."""
    return _record(queue, job_id, "failed")


def ignored_failures(queue: str, job_id: str) -> Call[dict[str, bytes]]:
    """The errors of the children whose death counts as done, by child id."""
    return _record(queue, job_id, "unsuccessful")


def outstanding(queue: str, job_id: str) -> Call[int]:
    """How many children a parent still waits for."""

    def decode(reply: Reply) -> int:
        return 0 if reply is None else as_int(reply)

    name = keys(queue).subkey(check_job(job_id), "dependencies")
    return Call("flow outstanding", (name,), (), decode, command="GET", subject=job_id)


def outbox(queue: str, *, limit: int = 100) -> Call[tuple[bytes, ...]]:
    """Return the oldest undelivered notices for parents in other queues, as stored."""
    args = (0, integer("limit", limit, least=1) - 1)
    return Call("flow outbox", (keys(queue).outbox,), args, as_blobs, command="LRANGE", subject=queue)


@dataclass(frozen=True, slots=True)
class Relayed:
    """An outbox entry that a parent added when it died, which must in turn be delivered to its own parent."""

    queue: str
    entry: bytes


@dataclass(frozen=True, slots=True)
class Doubted:
    """The result of `offer` for a notice that may be outdated.

    The parent has already recorded this child's death, but is waiting again.
    """

    child: str


def _parse_entry(entry: bytes) -> tuple[str, str, str, tuple[Arg, ...]]:
    """Parse an outbox entry into the parent's queue, the parent, the child and the delivery arguments."""
    if not isinstance(entry, bytes):
        raise InvalidInputError(f"an outbox entry must be bytes, not {type(entry).__name__}: {entry!r:.200}")
    try:
        if entry.startswith(b"\0fail\0"):
            _, _, queue, parent, child, policy, error = entry.split(b"\0", 6)
            if policy not in (b"fp", b"id"):
                raise InvalidInputError(f"unknown policy {policy!r}")
            args: tuple[Arg, ...] = ("fail", parent, child, error, policy)
        else:
            queue, parent, child, result = entry.split(b"\0", 3)
            args = ("done", parent, child, result, "")
        return check_queue(queue.decode()), check_job(parent.decode()), check_job(child.decode()), args
    except (ValueError, UnicodeDecodeError) as error_:
        raise InvalidInputError(f"outbox entry {entry[:200]!r} is malformed: {error_}") from error_


def deliver(entry: bytes) -> Call[Relayed | None]:
    """Deliver an outbox entry to its parent. Safe to repeat. Raises `InvalidInputError` if it is malformed.

    If this kills a parent whose own parent is in another queue, the new entry is returned. Deliver and settle it right
    away, or leave it to that queue's pump.

    An entry does not say which run of the child it belongs to. Delivered again after both jobs were reprocessed, it
    kills the parent again. `offer` guards against that.
    """
    queue, parent, _, args = _parse_entry(entry)

    def decode(reply: Reply) -> Relayed | None:
        return Relayed(queue, reply) if isinstance(reply, bytes) else None

    return Call("flow deliver", (keys(queue).job(parent),), args, decode, _DELIVER, subject=parent)


def offer(entry: bytes) -> Call[Relayed | Doubted | None]:
    """Like `deliver`, but guard against an outdated notice of a child's death.

    If the parent has already recorded this death and is waiting again, the child may have been retried since. Nothing
    is changed then, and the result is `Doubted`. The caller should call `withdraw` on the child's queue. If that
    returns False, the notice is still true, so `deliver` and `settle` it.
    """
    queue, parent, child, args = _parse_entry(entry)

    def decode(reply: Reply) -> Relayed | Doubted | None:
        if reply == 0:
            return Doubted(child)
        return Relayed(queue, reply) if isinstance(reply, bytes) else None

    return Call("flow offer", (keys(queue).job(parent),), (*args, "offer"), decode, _DELIVER, subject=parent)


def withdraw(queue: str, entry: bytes, child: str) -> Call[bool]:
    """Return whether a notice for which `offer` gave `Doubted` is outdated, and if so remove it from the outbox.

    The notice is outdated if the child is live again, or if another pump or `reprocess_job` has already removed it. Do
    not call `settle` for an outdated notice: if the child has died again, that could remove the new, identical notice.
    """
    args = (entry, check_job(child))
    return Call("flow withdraw", (keys(queue).outbox,), args, lambda reply: reply == 1, _WITHDRAW, subject=queue)


def settle(queue: str, entry: bytes) -> Call[int]:
    """Remove a delivered entry from the outbox by value. Return 0 if another pump has already removed it."""
    return Call("flow settle", (keys(queue).outbox,), (1, entry), as_int, command="LREM", subject=queue)


def reject(queue: str, entry: bytes) -> Call[int]:
    """Move a malformed entry to the rejected list. Return 0 if another pump has already moved it."""
    k = keys(queue)
    return Call("flow reject", (k.outbox, k.rejected), (entry,), as_int, _REJECT, subject=queue)


def rejected(queue: str, *, limit: int = 100) -> Call[tuple[bytes, ...]]:
    """Return the newest malformed entries that were set aside, unchanged."""
    args = (0, integer("limit", limit, least=1) - 1)
    return Call("flow rejected", (keys(queue).rejected,), args, as_blobs, command="LRANGE", subject=queue)
