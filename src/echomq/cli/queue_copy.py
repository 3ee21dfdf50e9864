"""Copies queues between two servers and checks the result, in memory that does not grow with the number of jobs.

The source is only read. At the destination, each queue is marked as incomplete until both sides have been compared.
"""

from __future__ import annotations

import shlex
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final, TypeVar

from echomq.app.did_you_mean import nearest
from echomq.app.inspect.overview import overview
from echomq.app.inspect.queues import counts
from echomq.cli.shared import NotNowError
from echomq.helpers.text import cut
from echomq.identity.errors import InvalidInputError
from echomq.protocol import queue_index
from echomq.protocol.call import Call
from echomq.protocol.cluster_nodes import primaries
from echomq.protocol.composition import one, together
from echomq.protocol.errors import DisconnectedError
from echomq.protocol.keys import QUEUE_PREFIX, keys
from echomq.protocol.replies import text_of
from echomq.protocol.scanning import by_queue, escaped, scan_page
from echomq.protocol.verbs import copying
from echomq.protocol.verbs.audit import Breach, audit
from echomq.protocol.views import queue_view
from echomq.wire import Connector

T = TypeVar("T")

RESTART_ADVICE: Final = "run the command again with --restart, which first deletes these queues at the destination"

_KEYS_PER_CALL: Final = 200
_KEYS_IN_MEMORY: Final = 50_000
"""How many scanned key names to collect before splitting them into one batch per queue.

It is large so that the batches stay full even if the server has many queues.
"""


class QueueCopy:
    """Copies the `named` queues, or all queues with `prefix`, to another server. Call `check`, then `run`.

    `progress` is called with the name of the current step, the amount done so far, and the estimated total.
    """

    def __init__(
        self,
        source: Connector,
        destination: Connector,
        named: Sequence[str],
        prefix: str,
        progress: Callable[[str, int, int], None],
    ) -> None:
        self._source, self._destination = source, destination
        self._prefix, self._progress = prefix, progress
        self._at_source, self._at_destination = self._count_keys(source), self._count_keys(destination)
        self.queues = sorted(set(named) or self._at_source)
        self.left_out = sorted(self._at_source.keys() - self.queues)
        self.keys = sum(self._at_source[queue] for queue in self.queues)
        self._existing = [queue for queue in self.queues if queue in self._at_destination]
        self._sides_match = False

    def check(self, *, restart: bool, to_folder: bool) -> None:
        """Raise if the copy must not begin. With `restart`, the destination may have incomplete copies.

        `to_folder` says that the destination is the embedded server of `--to-home`.
        """
        if not self._at_source:
            raise InvalidInputError("the source has no queues, so there is nothing to copy")
        for queue in self.queues:
            if queue not in self._at_source:
                raise InvalidInputError(
                    f"the source has no queue {queue!r:.200}; nearest: {nearest(queue, self._at_source)}"
                )
        _refuse_workers("source", self._source, self._at_source)
        _refuse_workers("destination", self._destination, self._at_destination)
        # Refuse to copy a queue that is itself an incomplete copy. If both URLs point to the same server, this check
        # also keeps --restart from deleting the source.
        if partial := _incomplete(self._source, self.queues):
            raise NotNowError(
                f"the source has only an incomplete copy of {_name_list(partial)}: copy from the original server, or "
                f"accept a queue as it is by deleting its marker, as in DEL {shlex.quote(keys(partial[0]).copying)}"
            )
        if taken := set(self._existing).difference(_incomplete(self._destination, self._existing)):
            remedy = (
                "pass a new folder to --to-home"
                if to_folder
                else "use an empty database, or delete each queue there with `echomq pause` and `echomq obliterate`, "
                "passing the destination as --url"
            )
            raise NotNowError(f"the destination already has {_name_list(taken)}, and queues are never merged: {remedy}")
        if self._existing and not restart:
            raise NotNowError(
                f"the destination has an incomplete copy of {_name_list(self._existing)}: {RESTART_ADVICE}"
            )
        if self._existing:
            for queue, batch in self._batches(self._destination, "checking the incomplete copy"):
                self._refuse_additions(queue, batch)

    def _refuse_additions(self, queue: str, batch: Sequence[bytes]) -> None:
        """Raise if the destination's keys include a job or schedule that was not copied, and that the source lacks."""
        names = self._destination.run(copying.unrecorded(queue, batch))
        at_source = self._source.run(together(one(copying.exists(queue, name)) for name in names))
        if added := [text_of(name) for name, is_at_source in zip(names, at_source, strict=True) if not is_at_source]:
            kind, _, name = added[0].partition(":")
            raise NotNowError(
                f"--restart would delete the {'job' if kind == 'job' else 'schedule'} {cut(name)} of queue {queue}, "
                "which only the destination has. Stop any sender that uses the destination, and send again to the "
                "source what you need. Then delete the queue at the destination with `echomq pause` and "
                "`echomq obliterate`, passing the destination as --url, and copy again"
            )

    def run(self) -> dict[str, tuple[Breach, ...]]:
        """Copy the queues and return each queue's audit findings. Raise `NotNowError` if the two servers differ."""
        source, destination = self._source, self._destination
        before = self._job_counts()
        _for_each(destination, copying.mark_incomplete, self.queues)
        if self._existing:
            for queue, batch in self._batches(destination, "deleting the incomplete copy"):
                self._refuse_additions(queue, batch)  # a sender may still be at work
                destination.run(copying.delete(queue, batch))
        for queue, batch in self._batches(source, "copying"):
            destination.run(together(map(one, copying.record(queue, batch))))
            for chunk in _chunks(source, queue, batch):
                destination.run(copying.write(queue, chunk))
        destination.run(queue_index.candidates(scan_all=True))  # adds the new queues to the index
        findings: dict[str, tuple[Breach, ...]] = {}
        for queue in self.queues:
            self._progress("auditing", len(findings), len(self.queues))
            findings[queue] = destination.run(audit(queue))
        # Read the source last, to minimise the time in which a change to it could go undetected.
        self._compare(destination, source, "comparing the copy with the source")
        self._compare(source, destination, "comparing the source with the copy")
        if changed := [queue for queue, now in self._job_counts().items() if now != before[queue]]:
            raise NotNowError(
                f"{_name_list(changed)} changed at the source during the copy: stop all senders and workers"
            )
        self._sides_match = True
        self._remove_markers()
        return findings

    def advice(self) -> str:
        """Return what to do after `run` has raised."""
        if not self._sides_match:
            return f"the copy is incomplete, so do not use it. To start over, {RESTART_ADVICE}"
        # Some markers may be gone already, and --restart refuses a queue that has no marker.
        return (
            "the copy is complete and both sides match, but its queues may still be marked as incomplete. At the "
            f"destination, delete each queue's marker, as in DEL {shlex.quote(keys(self.queues[0]).copying)}, and "
            "check the queue with `echomq audit QUEUE`"
        )

    def _remove_markers(self) -> None:
        """Mark the queues as complete. Doing so twice is harmless, so it is repeated if the connection is lost."""
        with suppress(DisconnectedError):
            _for_each(self._destination, copying.mark_complete, self.queues)
            return
        _for_each(self._destination, copying.mark_complete, self.queues)

    def _compare(self, read_from: Connector, other: Connector, step: str) -> None:
        for queue, batch in self._batches(read_from, step):
            for chunk in _chunks(read_from, queue, batch):
                if key := other.run(copying.compare(queue, chunk)):
                    raise NotNowError(
                        f"the source or the destination changed during the copy ({cut(key)} differs): "
                        "stop all senders and workers, and check that neither server evicts keys"
                    )

    def _job_counts(self) -> dict[str, object]:
        """Read the source's job counts.

        They are compared before and after the copy, to catch a sender or worker that changed a queue after its keys had
        been checked.
        """
        found: dict[str, object] = {}
        for queue in self._source.run(together(overview(name, sample=1) for name in self.queues)):
            exact = counts(replace(queue, in_lanes=()) if queue.estimated else queue)
            found[queue.queue] = exact, queue.seen.schedules, queue.seen.workers_alive
        return found

    def _count_keys(self, server: Connector) -> Counter[str]:
        """Count each queue's keys by scanning the server.

        Unlike a lookup in the queue index, this writes nothing, and it also finds queues that only contain results.
        """
        total = Counter[str]()
        for found in _scan(server, self._prefix):
            total.update({queue: len(names) for queue, names in found.items()})
        return total

    def _batches(self, server: Connector, step: str) -> Iterator[tuple[str, list[bytes]]]:
        """Yield the keys of the selected queues in batches, excluding the keys that mark a copy as incomplete."""
        done = 0
        self._progress(step, done, self.keys)
        for found in _scan(server, self._prefix):
            for queue in found.keys() & self.queues:
                markers = keys(queue).copying.encode(), keys(queue).copied.encode()
                names = [name for name in found[queue] if name not in markers]
                for start in range(0, len(names), _KEYS_PER_CALL):
                    yield queue, (batch := names[start : start + _KEYS_PER_CALL])
                    done += len(batch)
                    self._progress(step, done, self.keys)


def _chunks(server: Connector, queue: str, batch: Sequence[bytes]) -> Iterator[copying.Chunk]:
    finished, cursor = 0, b"0"
    while finished < len(batch):
        chunk = server.run(copying.read(queue, batch[finished:], cursor))
        finished, cursor = finished + chunk.finished, chunk.cursor
        yield chunk


def _scan(server: Connector, prefix: str) -> Iterator[dict[str, list[bytes]]]:
    """Yield the keys of all queues with this prefix in batches, grouped by queue. A key may be yielded twice."""
    for home in server.run(primaries()):
        cursor, names = None, list[bytes]()
        while cursor != b"0":
            cursor, page = server.run(scan_page("copy scan", cursor, f"{QUEUE_PREFIX}{escaped(prefix)}*", home=home))
            names += page
            if cursor == b"0" or len(names) >= _KEYS_IN_MEMORY:
                yield by_queue(names)
                names = []


def _for_each(server: Connector, call: Callable[[str], Call[T]], queues: Collection[str]) -> dict[str, T]:
    return dict(zip(queues, server.run(together(one(call(queue)) for queue in queues)), strict=True))


def _incomplete(server: Connector, queues: Collection[str]) -> list[str]:
    return [queue for queue, is_marked in _for_each(server, copying.is_incomplete, queues).items() if is_marked]


def _refuse_workers(side: str, server: Connector, queues: Collection[str]) -> None:
    """Raise if any of the queues has a live worker.

    Queues that are not being copied matter too, because their jobs, flows and callbacks can write to other queues.
    """
    if served := [queue for queue, seen in _for_each(server, queue_view.queue, queues).items() if seen.workers_alive]:
        raise NotNowError(
            f"the {side} has live workers serving {_name_list(served)}: stop them first "
            f"(one that was killed counts as live for up to {queue_view.LIVE_MS // 1_000} seconds)"
        )


def _name_list(queues: Collection[str]) -> str:
    return f"{'queue' if len(queues) == 1 else 'the queues'} {cut(', '.join(sorted(queues)), 500)}"
