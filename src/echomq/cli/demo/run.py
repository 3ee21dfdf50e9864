"""Run the demo: start a worker, enqueue the jobs, wait for them, check the results and clean up."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Generator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import astuple, dataclass, field
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Final, TypeVar

from echomq.cli.demo.files import Listing
from echomq.cli.demo.records import RecordKind, RecordReader
from echomq.cli.demo.report import DeadJob, DemoCheck, DemoReport, Ended, sum_up
from echomq.cli.demo.tasks import DemoJobs, demo_jobs
from echomq.cli.demo.view import Speed, View, ViewState
from echomq.identity.minter import mint, wall_clock_ms
from echomq.protocol.call import Call
from echomq.protocol.errors import DisconnectedError
from echomq.protocol.replies import Counts
from echomq.protocol.verbs import jobs, metrics
from echomq.protocol.verbs.for_tests import delete_queues

if TYPE_CHECKING:
    from echomq.worker.worker import Worker

T = TypeVar("T")

BATCH: Final = 500
AHEAD_MS: Final = 2_000
PERIOD: Final = timedelta(seconds=1)
"""The period of the demo's schedule."""
OCCURRENCES: Final = 3
"""The number of runs of the schedule that the demo waits for."""
POLL_S: Final = 0.1
STALL_S: Final = 15.0
"""How long an idle queue may make no progress before the demo gives up and reports what is missing."""
MAX_DEAD_LISTED: Final = 1_000

CONCURRENCY: Final = 16
STOP_S: Final = 10.0
LOG: Final = "worker.log"
RECORDS: Final = "records"


class _GivenUp(Exception):  # noqa: N818  (control flow, never seen by callers)
    """The demo cannot continue. The results so far are still reported."""


def run_demo(listing: Listing, home: Path, view: View) -> DemoReport:
    """Hash the listed files on the embedded server in `home`, using uniquely named queues.

    `EmbeddedServerError` and connection errors propagate. The queues are always deleted.
    """
    queue = f"demo-{mint()}"
    with ExitStack() as stack:
        scratch = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="echomq-demo-")))
        records = scratch / RECORDS
        demo = demo_jobs(queue, home, records)
        stack.callback(demo.mq.close)
        demo.mq.connection()  # the server starts here, before anything else does
        stack.callback(lambda: demo.mq.run(delete_queues(queue)))
        worker = stack.enter_context(_worker_process(queue, home, scratch))
        reader = stack.enter_context(closing(RecordReader(records)))
        check = DemoCheck.of(listing.files)
        ended = _Run(demo, queue, check, reader, worker, scratch / LOG, view).run_to_end()
    return sum_up(listing, check, ended)


@dataclass(slots=True)
class _Run:
    """The producer: enqueues the jobs and monitors their progress."""

    demo: DemoJobs
    queue: str
    check: DemoCheck
    reader: RecordReader
    worker: subprocess.Popen[bytes]
    worker_log: Path
    view: View
    _began_s: float = field(default_factory=time.monotonic)
    _polled_s: float = 0.0
    _speed: Speed = field(default_factory=Speed)

    def run_to_end(self) -> Ended:
        """Enqueue all jobs, wait for them, cancel the schedule, and wait until the queue is empty."""
        trouble: tuple[str, ...] = ()
        schedule = self.demo.tick.every(PERIOD, name="tick", first_in=PERIOD)
        try:
            # Schedule nothing until one job has run. Otherwise the worker's startup time would count as lateness.
            self.demo.never_works.enqueue()
            self._await(lambda _: self.check.runs[RecordKind.FAILED] > 0)
            schedule.register()
            self._enqueue_special_jobs()
            self._enqueue(self.check.roles.plain)
            self._await(self._all_finished)
            schedule.cancel()
            self._await(lambda counts: not _unfinished(counts))
        except _GivenUp as error:
            schedule.cancel()
            trouble = (str(error),)
        counts = self._poll()
        return Ended(
            queue=self.queue,
            seconds=time.monotonic() - self._began_s,
            done=counts.completed,
            dead=counts.dead,
            left=_unfinished(counts),
            dead_jobs=tuple(self._dead_jobs()),
            trouble=trouble,
        )

    def _enqueue_special_jobs(self) -> None:
        """Enqueue the flaky, snoozing and scheduled jobs."""
        demo, roles = self.demo, self.check.roles
        demo.hash_flaky.enqueue(roles.flaky)
        demo.hash_snoozed.enqueue(roles.snoozed)
        for target in roles.timed:
            due_ms = wall_clock_ms() + AHEAD_MS
            demo.hash_file.at(datetime.fromtimestamp(due_ms / 1_000, UTC)).enqueue(target, due_ms)

    def _enqueue(self, targets: Sequence[str]) -> None:
        for start in range(0, len(targets), BATCH):
            self.demo.mq.enqueue_many(self.demo.hash_file.s(target, 0) for target in targets[start : start + BATCH])
            if time.monotonic() - self._polled_s >= POLL_S:
                self._poll()

    def _all_finished(self, counts: Counts) -> bool:
        return not self.check.waiting and counts.dead > 0 and self.check.runs[RecordKind.TICK] >= OCCURRENCES

    def _await(self, reached: Callable[[Counts], bool]) -> None:
        """Poll the counts until `reached` returns True. Raise `_GivenUp` if the worker exits or the queue stalls."""
        moved, moved_s, idle = self.check.moved, time.monotonic(), False
        while not reached(counts := self._poll()):
            if (code := self.worker.poll()) is not None:
                cause = f"killed by signal {-code}" if code < 0 else f"exit status {code}"
                last_line = self.worker_log.read_text(errors="replace").strip().splitlines()[-1:]
                raise _GivenUp("; ".join([f"the worker exited unexpectedly: {cause}", *last_line]))
            if self.check.moved != moved:
                moved, moved_s, idle = self.check.moved, time.monotonic(), False
            idle = idle or not counts.active
            if idle and time.monotonic() - moved_s > STALL_S:
                raise _GivenUp(f"no job has made progress for {STALL_S:.0f} seconds")
            time.sleep(POLL_S)  # the worker is another process, so poll

    def _poll(self) -> Counts:
        """Read the queues' job counts and the records of new job runs, and update the progress display."""
        counts = self._counts()
        for record in self.reader.new():
            self.check.add(record)
        now_s = self._polled_s = time.monotonic()
        per_second = self._speed.at(now_s, counts.completed)
        self.view(ViewState(now_s - self._began_s, counts, per_second, self.check.lateness))
        return counts

    def _counts(self) -> Counts:
        """Sum the counts of the demo's queues."""
        per_queue = [astuple(self._run(metrics.counts(queue))) for queue in self.demo.mq.queues]
        return Counts(*map(sum, zip(*per_queue, strict=True)))

    def _dead_jobs(self) -> list[DeadJob]:
        dead: list[DeadJob] = []
        for job_id in self._run(jobs.browse_dead(self.queue, limit=MAX_DEAD_LISTED, newest_first=False)):
            row = self._run(metrics.row(self.queue, job_id))
            error = row.get("last_error", b"").decode("utf-8", "replace").partition("\n")[0]
            dead.append(DeadJob(job_id, int(row.get("failures", b"0")), error))
        return dead

    def _run(self, call: Call[T]) -> T:
        """Run a read-only call, retrying once if the connection was lost."""
        try:
            return self.demo.mq.run(call)
        except DisconnectedError:
            return self.demo.mq.run(call)


def _unfinished(counts: Counts) -> int:
    return counts.pending + counts.schedule + counts.active


@contextmanager
def _worker_process(queue: str, home: Path, scratch: Path) -> Generator[subprocess.Popen[bytes]]:
    """Run the demo's worker in a subprocess."""
    with (scratch / LOG).open("ab") as log:
        process = subprocess.Popen(
            # -P keeps the working directory off the path: a json.py in it would shadow the real one.
            [sys.executable, "-P", "-m", __name__, queue, str(home), str(scratch), str(os.getpid())],
            stdin=subprocess.PIPE,
            stdout=log,
            stderr=log,
            start_new_session=True,  # Ctrl-C reaches only the demo, which then stops the worker
        )
    try:
        yield process
    finally:
        try:
            process.communicate(timeout=STOP_S)  # closes the worker's stdin, which stops it
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()


def main(queue: str, home: str, scratch: str, demo_pid: str) -> None:
    """Serve the demo's queues until standard input ends."""
    from echomq.worker.lifecycle.own_process import new_runner
    from echomq.worker.worker import Worker

    mq = demo_jobs(queue, Path(home), Path(scratch) / RECORDS).mq
    worker = Worker(mq, concurrency=CONCURRENCY)
    threading.Thread(target=_stop_at_end, args=(worker,), name="demo watch", daemon=True).start()
    try:
        with new_runner() as runner:
            runner.run(worker.serve())  # `worker.run()` could exit the process before the cleanup below
    finally:
        if os.getppid() != int(demo_pid):
            mq.run(delete_queues(queue))
            shutil.rmtree(scratch, ignore_errors=True)
        mq.close()


def _stop_at_end(worker: Worker) -> None:
    while os.read(0, 512):
        pass
    while not worker.stop_soon():
        time.sleep(0.01)  # the worker has not started yet


if __name__ == "__main__":
    main(*sys.argv[1:])
