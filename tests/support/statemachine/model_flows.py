"""The model's flows (protocol §8). A parent is notified directly in the child's queue, and otherwise by the outbox."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field

from echomq.protocol.replies import Completion
from echomq.protocol.verbs.jobs import Finished
from support.statemachine.model import Model, Options, Row, Span
from support.statemachine.model_lanes import LaneModel


@dataclass
class ParentKeys:
    """A parent's records of its children, which outlive its row once it has completed."""

    left: int
    processed: dict[str, bytes] = field(default_factory=dict)
    failed: dict[str, bytes] = field(default_factory=dict)
    unsuccessful: dict[str, bytes] = field(default_factory=dict)

    def counted(self, child: str) -> bool:
        """Whether this child has already decremented `left`."""
        return child in self.processed or child in self.unsuccessful


@dataclass(frozen=True)
class Placed:
    """A flow's node as it is sent to one queue."""

    id: str
    payload: bytes
    parent: str
    policy: str
    parent_queue: str
    children: int
    options: Options


@dataclass
class FlowModel(LaneModel):
    """A queue with flows, kept results and deduplication keys."""

    books: dict[str, ParentKeys] = field(default_factory=dict)
    outbox: list[bytes] = field(default_factory=list)
    results: dict[str, bytes] = field(default_factory=dict)
    claims: dict[str, tuple[str, bool]] = field(default_factory=dict)
    """For each deduplication key, the job that holds it and whether the key has a time window."""

    def known(self, job_id: str) -> bool:
        """Whether an admission of this id is a duplicate."""
        return job_id in self.rows or job_id in self.results

    # -- the end of a job ---------------------------------------------------------------------------------------

    def free_key(self, job_id: str) -> None:
        """Release a job's deduplication key, if the job still holds it."""
        key = self.rows[job_id].dedup
        if key is not None and self.claims.get(key, ("", False))[0] == job_id:
            del self.claims[key]

    def mark_dead(self, job_id: str, reason: bytes) -> None:
        """Mark a job as dead without notifying its parent."""
        Model.make_dead(self, job_id, reason)
        self.free_key(job_id)

    def make_dead(self, job_id: str, reason: bytes) -> None:
        """Mark a job as dead and notify its parent."""
        self.mark_dead(job_id, reason)
        self.signal_death(job_id, reason)

    def forget(self, job_id: str, reason: bytes) -> None:
        """Delete a job that has already left its place. Its parent is notified as for a death."""
        self.signal_death(job_id, reason)
        self.free_key(job_id)
        del self.rows[job_id]
        self.books.pop(job_id, None)

    def retire(self, jobs: Sequence[Finished]) -> list[Completion | str]:
        """Complete jobs in one step, and notify their parents after all the rows are deleted."""
        answers: list[Completion | str] = []
        signals: list[tuple[str, str, str | None, bytes]] = []
        for job in jobs:
            row = self.rows.get(job.id)
            if row is None:
                answers.append(Completion.GONE)
                continue
            if refused := self.refusal("complete", job.id, int(job.token), ("active", "pending")):
                answers.append(refused)
                continue
            answers.append(Completion.SIGNALLED if row.parent_queue else Completion.RETIRED)
            result = job.result if isinstance(job.result, bytes) else job.result.encode()
            if row.parent:
                signals.append((job.id, row.parent, row.parent_queue, result))
            self.leave(job.id)
            self.free_key(job.id)
            del self.rows[job.id]
            self.completed += 1
            if job.result_ttl_ms:
                self.results[job.id] = result
        for signal in signals:
            self.signal_done(*signal)
        return answers

    def complete(self, job: Finished) -> Completion | str:
        answer = self.retire([job])[0]
        return Completion.RETIRED if answer is Completion.SIGNALLED else answer

    def complete_many(self, jobs: Sequence[Finished]) -> tuple[Completion | str, ...]:
        return tuple(self.retire(jobs))

    def call_back(self, job_id: str, options: Options) -> None:
        """A callback is skipped if its id is taken."""
        if not self.known(job_id):
            self.add(job_id, Row(b"t"), options)

    # -- signals ------------------------------------------------------------------------------------------------

    def parent_of(self, job_id: str) -> ParentKeys | None:
        """Return a parent's subkeys, or None if the parent has no row."""
        return self.books.get(job_id) if job_id in self.rows else None

    def count_down(self, parent: str) -> None:
        books = self.books[parent]
        if books.left == 0:
            return
        books.left -= 1
        if books.left == 0 and self.rows[parent].state == "awaiting_children":
            self.release_parent(parent)

    def release_parent(self, parent: str) -> None:
        """Release a parent, whose delay starts now. A parent with a lane is scheduled first."""
        row = self.rows[parent]
        due = self.now + (row.delay_ms or 0)
        due = Span(max(due.low, row.at_ms or 0), max(due.high, row.at_ms or 0))
        if row.group or due != self.now:
            row.state, self.schedule[parent] = "scheduled", due
            self.released += 1
        else:
            self.to_place(parent)

    def child_done(self, parent: str, child: str, result: bytes) -> None:
        """Record a child's completion once, even if that child had failed its parent before."""
        books = self.parent_of(parent)
        if books is None or books.counted(child):
            return
        books.failed.pop(child, None)
        books.processed[child] = result
        self.count_down(parent)

    def child_dead(self, parent: str, child: str, policy: str, reason: bytes) -> bool:
        """Record a child's death, and return whether the parent died as a result."""
        books = self.parent_of(parent)
        if books is None or books.counted(child):
            return False
        if policy == "id":
            if child not in books.failed:
                books.unsuccessful[child] = reason
                self.count_down(parent)
            return False
        if reason in (b"removed", b"drained", b"purged"):
            self.rows[parent].deleted_child = child
        if self.rows[parent].state != "awaiting_children":
            books.failed.setdefault(child, reason)
            return False
        books.failed[child] = reason
        self.mark_dead(parent, b"child %b failed: %b" % (child.encode(), reason))
        return True

    def signal_done(self, child: str, parent: str, queue: str | None, result: bytes) -> None:
        if queue:
            self.outbox.append(b"\0".join((queue.encode(), parent.encode(), child.encode(), result)))
        else:
            self.child_done(parent, child, result)

    def signal_death(self, job_id: str, reason: bytes) -> bytes | None:
        """Propagate a death up through the parents that die as a result. Return the outbox entry added, if any."""
        row = self.rows[job_id]
        if row.parent is None:
            return None
        policy = row.parent_policy or "fp"
        if row.parent_queue:
            self.outbox.append(self.death_entry(job_id, reason))
            return self.outbox[-1]
        if self.child_dead(row.parent, job_id, policy, reason):
            return self.signal_death(row.parent, self.rows[row.parent].last_error or b"")
        return None

    def death_entry(self, job_id: str, reason: bytes) -> bytes:
        """Return the outbox entry for the death of a child whose parent is in another queue."""
        row = self.rows[job_id]
        words = ("", "fail", row.parent_queue or "", row.parent or "", job_id, row.parent_policy or "fp")
        return b"\0".join((*(word.encode() for word in words), reason))

    def doubts(self, entry: bytes) -> str | None:
        """Return the child whose death the entry reports, if its waiting parent has already recorded a death for it."""
        if not entry.startswith(b"\0fail\0"):
            return None
        parent, child, policy = (word.decode() for word in entry.split(b"\0", 6)[3:6])
        row, books = self.rows.get(parent), self.books.get(parent)
        if policy == "id" or row is None or books is None or row.state != "awaiting_children":
            return None
        return child if child in books.failed and not books.counted(child) else None

    def withdraw(self, entry: bytes, child: str) -> bool:
        """Return whether a doubted death notice is obsolete. If the child was reprocessed, remove the notice."""
        row = self.rows.get(child)
        if row is not None and row.state != "dead":
            self.settle_entry(entry)
            return True
        return entry not in self.outbox

    def deliver(self, entry: bytes) -> bytes | None:
        """Apply a parent notice from another queue. Return the resulting notice for the next queue, if any."""
        if entry.startswith(b"\0fail\0"):
            _, _, _, parent, child, policy, text = entry.split(b"\0", 6)
            if self.child_dead(parent.decode(), child.decode(), policy.decode(), text):
                return self.signal_death(parent.decode(), self.rows[parent.decode()].last_error or b"")
        else:
            _, parent, child, text = entry.split(b"\0", 3)
            self.child_done(parent.decode(), child.decode(), text)
        return None

    def settle_entry(self, entry: bytes) -> int:
        if entry not in self.outbox:
            return 0
        self.outbox.remove(entry)
        return 1

    # -- adding -------------------------------------------------------------------------------------------------

    def there(self, job_id: str) -> bool:
        """Whether a node counts as already added: it has a row or a kept result, or is a completed parent."""
        return self.known(job_id) or job_id in self.books

    def stranger(self, job_id: str, parent: str, parent_queue: str, children: int) -> str:
        """Return why the row under a node's id belongs to another job, or an empty string."""
        row = self.rows.get(job_id)
        if row is None:
            return ""
        if parent and not self.child_of(job_id, parent, parent_queue):
            return "not of this flow"
        if not children:
            return ""
        books = self.books.get(job_id)
        if books is None:
            return "not a parent"
        total = books.left + len(books.processed) + len(books.unsuccessful)
        return "" if total == children else "has other children"

    def child_of(self, job_id: str, parent: str, parent_queue: str) -> bool:
        """Whether a job's row names this parent."""
        row = self.rows[job_id]
        return (row.parent, row.parent_queue or "") == (parent, parent_queue)

    def flow_add(self, nodes: Sequence[Placed]) -> list[int] | str:
        """Return 1 or 0 for whether each node was added, or an error, in which case nothing has changed."""
        held: set[str] = set()
        plan: list[str] = []
        for node in nodes:
            here = bool(node.parent) and not node.parent_queue
            if here and node.parent not in held and self.needless(node.parent, node.id):
                plan.append("left")
            elif self.there(node.id):
                if why := self.stranger(node.id, node.parent, node.parent_queue, node.children):
                    return f"EMQSTATE flow add {node.id} {why}"
                plan.append("there")
            else:
                plan.append("new")
                if node.children:
                    held.add(node.id)
        fresh = Counter(node.parent for node, what in zip(nodes, plan, strict=True) if what == "new")
        for node, what in zip(nodes, plan, strict=True):
            if what == "there" and node.children and fresh[node.id] == node.children:
                return f"EMQSTATE flow add {node.id} has other children"
        for node, what in zip(nodes, plan, strict=True):
            if what == "new":
                self.plant(node)
            elif what == "there" and node.parent:
                self.count_at_once(node)
        return [int(what == "new") for what in plan]

    def plant(self, node: Placed) -> None:
        """Add a new node as a waiting parent, a pending job or a scheduled job."""
        row = self.rows[node.id] = Row(node.payload, parent=node.parent or None)
        row.parent_policy = node.policy or None
        row.parent_queue = node.parent_queue or None
        if node.children:
            row.state, row.group, row.priority = "awaiting_children", node.options.group, node.options.priority or None
            row.delay_ms, row.at_ms = node.options.delay_ms, node.options.at_ms
            self.books[node.id] = ParentKeys(node.children)
        else:
            self.add(node.id, row, node.options)

    def count_at_once(self, node: Placed) -> None:
        """Notify the parent of a child that finished before the parent was added."""
        row = self.rows.get(node.id)
        if row is None:
            self.signal_done(node.id, node.parent, node.parent_queue or None, self.results.get(node.id, b""))
        elif row.state == "dead":
            self.signal_death(node.id, row.last_error or b"")

    def needless(self, parent: str, child: str) -> bool:
        """Whether a parent in this queue no longer needs the child."""
        return parent not in self.rows or self.recorded(parent, [child])[0] == 1

    def recorded(self, parent: str, children: Sequence[str]) -> tuple[int, ...]:
        """For each child, return 1 if it need not be added, 0 if its parent waits for it, 2 for an unknown parent."""
        books = self.books.get(parent, ParentKeys(0))
        gone = None if parent in self.rows else 1 if self.there(parent) else 2
        return tuple(
            1 if books.counted(child) or child in books.failed else 0 if gone is None else gone for child in children
        )

    def strangers(self, nodes: Sequence[tuple[str, str, str, int]]) -> tuple[str, ...]:
        """For each node, return why its row belongs to another job, or an empty string."""
        return tuple(self.stranger(*node) for node in nodes)

    def flow_there(self, children: Sequence[tuple[str, str, str]]) -> tuple[bool, ...]:
        """For each child of a parent in another queue, return whether it is alive or has a notice in the outbox."""
        out: list[bool] = []
        for child, parent, queue in children:
            head = b"\0".join((queue.encode(), parent.encode(), child.encode(), b""))
            signals = any(entry.removeprefix(b"\0fail\0").startswith(head) for entry in self.outbox)
            lives = child in self.rows and self.rows[child].state != "dead" and self.child_of(child, parent, queue)
            out.append(lives or signals)
        return tuple(out)
