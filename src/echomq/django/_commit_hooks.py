"""Keeps jobs among the `on_commit` callbacks of Django's connections, and sends them when those have committed.

Django drops a callback with the transaction or savepoint that added it, so it knows which jobs to send. But it skips
all callbacks after one that raises, so the jobs are taken out of line and sent first. `_commits.py` decides which jobs
wait, and for what.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import groupby
from typing import Any

import msgspec
from django.db.backends.base.base import BaseDatabaseWrapper

from echomq.app.client.job_handle import Job
from echomq.app.client.planned import Planned
from echomq.app.jobs.resuming.transactions import is_cursor_hook
from echomq.django._app import mq
from echomq.helpers.interruptions import uninterrupted
from echomq.helpers.text import counted

type Sender = Callable[[Sequence[Held]], None]
type Listener = Callable[[Job[Any]], None]


class Held(msgspec.Struct, eq=False):
    """A job or a flow that waits for a commit."""

    sender: Sender
    """Sends this job together with its neighbours that have the same sender. It raises, or sets their `error`."""
    tops: Sequence[Planned]
    """The job, or the last jobs of the flow."""
    id: str
    """The id that the first of `tops` is to try. The other jobs of a flow have theirs in their options."""
    handles: Sequence[Job[Any]]
    before_send: Listener | None = None
    after_send: Listener | None = None
    error: Exception | None = None


@dataclass(slots=True, eq=False)
class _Hook:
    """The `on_commit` callback of one send on one database. The hooks of a send share `awaited`."""

    db: BaseDatabaseWrapper
    jobs: Sequence[Held]
    awaited: set[BaseDatabaseWrapper]
    on_commit: Callable[[], None]
    checked_queues: set[str]

    def committed(self) -> Sequence[Held]:
        """Note this database's commit, and return the jobs if it was the last that they waited for."""
        is_last = self.awaited == {self.db}
        self.awaited.discard(self.db)
        if not is_last:
            return ()
        self.on_commit()
        return self.jobs

    def __call__(self) -> None:
        """Send the jobs for a test's `captureOnCommitCallbacks`. A real commit goes through `_run_hooks`."""
        send_after((), self.committed())


def checked_queues(db: BaseDatabaseWrapper) -> set[str]:
    """Return the queues that the open transaction has checked. The next `send_after` for it records more."""
    hooks = (hook for _, hook, _ in reversed(db.run_on_commit) if isinstance(hook, _Hook))
    return next((hook.checked_queues for hook in hooks), set[str]())


def send_after(
    databases: Collection[BaseDatabaseWrapper],
    jobs: Sequence[Held],
    on_commit: Callable[[], None] = lambda: None,
    checked: Collection[str] = (),
) -> None:
    """Send jobs when the atomic blocks of all these databases have committed, or at once if there are none."""
    if not databases and (error := _send(jobs)):
        raise error
    awaited = set(databases)
    for db in databases:
        queues = checked_queues(db)
        queues.update(checked)
        db.on_commit(_Hook(db, jobs, awaited, on_commit, queues))
        vars(db)["run_and_clear_commit_hooks"] = partial(_run_hooks, db)


def _run_hooks(db: BaseDatabaseWrapper) -> None:
    """Take the place of Django's method: send the jobs, run the program's callbacks, and then raise a refusal."""
    hooks = db.run_on_commit
    db.run_on_commit = []  # sending may commit other transactions on this connection
    jobs = [job for _, hook, _ in hooks if isinstance(hook, _Hook) for job in hook.committed()]
    error = _send(jobs)
    # After a refusal, a running job's cursor must not move past the send, or its next attempt would skip that send.
    db.run_on_commit = [
        entry for entry in hooks if not isinstance(entry[1], _Hook) and not (error and is_cursor_hook(entry[1]))
    ]
    try:
        type(db).run_and_clear_commit_hooks(db)
    finally:
        if error:
            failed = [job.handles[0].name for job in jobs if job.error]
            error.add_note(
                f"the transaction has committed, but sending raised an error for {len(failed):,} of its "
                f"{counted(len(jobs), 'job')}: {', '.join(dict.fromkeys(failed))}"
            )
            raise error


@uninterrupted
def _send(jobs: Sequence[Held]) -> Exception | None:
    """Send the jobs in order, even if some fail, and return the first error."""
    is_eager = mq.backend.eager is not None  # a send then runs the job, so each must be reported before the next
    for _, neighbours in groupby(jobs, lambda job: job if is_eager else job.sender):
        batch = list(neighbours)
        _tell([(job, job.before_send) for job in batch if job.before_send])
        try:
            batch[0].sender(batch)
        except Exception as error:  # noqa: BLE001  (it is raised after the other jobs have been sent)
            for job in batch:
                job.error = error
        _tell([(job, job.after_send) for job in batch if job.after_send and not job.error])
    return next((job.error for job in jobs if job.error), None)


def _tell(listeners: Sequence[tuple[Held, Listener]]) -> None:
    for job, listener in listeners:
        try:
            listener(job.handles[0])
        except Exception as error:  # noqa: BLE001  (from a receiver of `task_enqueued`; it is raised later)
            job.error = error
