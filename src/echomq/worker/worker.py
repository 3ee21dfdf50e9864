"""The worker: a process that claims and runs an app's jobs, fires its schedules and recovers stalled jobs.

This module validates the worker's options and assembles its parts. `stopping.py` stops them, and
`lifecycle/process_owner.py` handles signals and the end of the process. `breakdown.py` stops a worker that is broken.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, nullcontext
from dataclasses import replace
from datetime import timedelta
from functools import partial
from typing import Any, Final, TypedDict

from echomq.app.app import App
from echomq.app.app_loader import Address, address_of, load_imports
from echomq.app.errors import StartupError
from echomq.app.jobs.registry import check_callbacks, check_callbacks_of_schedules
from echomq.app.time_arguments import Seconds, nonnegative_ms, span_ms
from echomq.helpers.text import counted, cut
from echomq.identity.errors import InvalidInputError
from echomq.protocol.validation import flag, integer
from echomq.protocol.verbs.jobs import LEASE_MS
from echomq.runtime.active_jobs import ActiveJob
from echomq.runtime.consumer import abandoned_tasks
from echomq.runtime.consumer.consumer import Consumer
from echomq.runtime.consumer.handler_runner import Router
from echomq.runtime.consumer.held_jobs import HeldJobs
from echomq.runtime.consumer.line import Line
from echomq.runtime.consumer.shared_concurrency import BatchSlots, Budget, PoolSlots, SharedConcurrency
from echomq.runtime.consumer.stop_notice import StopNotice
from echomq.runtime.heartbeat import DeclaringWorker, Heartbeat, WorkerIdentity
from echomq.runtime.lease_keeper import LeaseKeeper
from echomq.runtime.thread_pool import ThreadPool
from echomq.runtime.wakes.bundle import QueueBundle, bundle_queues
from echomq.wire.server_warnings import allow_eviction
from echomq.worker.background_task import in_background
from echomq.worker.breakdown import Breakdown
from echomq.worker.checks.annotation_checks import check_annotations
from echomq.worker.checks.missing_data import DataWatch, missing_folder, report_new_folder
from echomq.worker.checks.queue_scan import scan_for_queues
from echomq.worker.checks.server_wait import ServerWait
from echomq.worker.child_processes.process_pool import JobProcess, ProcessPool
from echomq.worker.child_processes.release import keep_release
from echomq.worker.concurrency.concurrency_option import CONCURRENCY, MAX_CONCURRENCY, plain_auto_max, slot_range
from echomq.worker.concurrency.cpus import usable_cpus
from echomq.worker.concurrency.queue_weights import (
    Order,
    Queues,
    batch_rooms,
    default_lane_weight,
    process_queues,
    reserved_slots,
    weights_of,
)
from echomq.worker.concurrency.short_of_slots import watch_slots
from echomq.worker.declared_schedules.schedule_sync import ScheduleSync
from echomq.worker.declared_schedules.schedule_watch import syncing
from echomq.worker.execution import django_connections
from echomq.worker.execution.batches import BRIEF_WAIT_S
from echomq.worker.execution.declining import Declining
from echomq.worker.execution.dispatcher import Dispatcher
from echomq.worker.execution.host import Host
from echomq.worker.execution.job_log import JobLog
from echomq.worker.execution.lapsed_jobs import Isolation, lapse_rules, max_stalled
from echomq.worker.execution.lifespan import CLEANUP_TIMEOUT_S, LOSS_TEXT, Lifespan
from echomq.worker.execution.run_recorder import RunRecorder
from echomq.worker.execution.side_threads import SideThreads
from echomq.worker.execution.unknown_jobs import IMPORTERS, PATIENCE_S, UnknownJobs, import_on_demand
from echomq.worker.inside_job_process.main_loop import run_job_process
from echomq.worker.job_digests import JobDigests
from echomq.worker.lifecycle import periodic_tasks
from echomq.worker.lifecycle.main_guard import line_imported_by_child, missing_guard, unguarded_line
from echomq.worker.lifecycle.old_jobs import OldJobs, reporting_unfinished_jobs
from echomq.worker.lifecycle.own_process import warn_if_monkey_patched
from echomq.worker.lifecycle.pool_loading import PoolLoading
from echomq.worker.lifecycle.process_owner import ProcessOwner
from echomq.worker.lifecycle.recycling import Restart, check_max_rss, limit_reached
from echomq.worker.lifecycle.signals import default_signals_in_forks
from echomq.worker.logs.own_loggers import protect_loggers
from echomq.worker.stopping import Stopping

log: Final = logging.getLogger("echomq.worker")

GRACE: Final = timedelta(seconds=30)
PATIENCE: Final = timedelta(seconds=PATIENCE_S)


class WorkerOptionsDict(TypedDict, total=False):
    """The options of `Worker`, for `Supervisor` and other code that passes them on. See `Worker` for their meaning."""

    queues: Queues | None
    order: Order
    concurrency: int | str
    burst: bool
    grace: Seconds
    events: bool
    lease: Seconds
    unknown_patience: Seconds
    max_jobs: int | None
    max_rss: int | None
    pool: int | None
    log_payloads: bool
    prune_schedules: bool
    claim_ahead: bool
    warm: bool


class Worker:
    """Runs an app's jobs until it is stopped: coroutines on its event loop, and plain functions in threads.

    A plain function that outlasts its timeout keeps its slot until it returns. If such threads hold every slot, the
    worker waits for them, and `echomq health` says so. Only `echomq worker` and a `Supervisor` replace such a worker
    with a fresh process.

    Args:
        mq: The app.
        queues: The queues to serve. Busy ones get equal shares, or weighted ones with `{"mail": 3, "slow": 1}`. A queue
            that the app no longer uses can be served alongside the app's queues, unless it looks like a misspelling of
            one. Default: all the app's queues.
        order: With `"strict"`, a queue is served only while those before it have nothing to run.
        concurrency: How many jobs run at once, across all queues. Unless the order is strict, jobs that take over a
            second leave one slot free for each other queue, up to half of all slots, and no queue holds all of four or
            more. The jobs of batch functions take no slots. With `"auto:50"` the number varies from 10 to 50. Plain
            `"auto"` goes up to 200, or to 25 if Django has a database without a connection pool. Default: 10.
        burst: Stop when no job is running or ready to run. Jobs that are scheduled for later stay.
        grace: How long running jobs get to finish after a stop. Then they go back to the queue, which does not count as
            a failure. Default: 30 seconds.
        pool: How many processes run the jobs with `process=True`. Queues that have only such jobs claim at most that
            many jobs in total. It also limits how many jobs run isolated after stalling twice. Default: one per usable
            CPU, and at most `concurrency`.
        warm: Claim nothing until every process of the pool has built the worker-scoped dependencies of the
            `process=True` jobs in these queues. A lost process is replaced without waiting for a job.
        max_jobs: After this many jobs, the worker finishes its running jobs, however long they take, and stops. A
            `Supervisor` replaces it. Jobs that it declines don't count. Default: no limit.
        max_rss: Stop in the same way when the process uses more than this many bytes of memory. It must exceed what an
            idle worker uses. Default: no limit.
        claim_ahead: While jobs take under 25 ms, also claim those that will start within about 10 ms. With False, a
            job is claimed only when a slot is free. A worker never claims ahead with `concurrency=1`, in strict order,
            or under a rate or a queue's concurrency limit.
        lease: How long a job can go without a renewal before it stalls and runs elsewhere. The worker renews its
            leases while jobs run. Default: 30 seconds.
        unknown_patience: How long a job whose name or arguments this worker does not know waits while no live worker
            can run it. Then the job is dead. With 0, it is dead at once, whatever other workers know. Default: 5
            minutes.
        prune_schedules: Delete the schedules in these queues that the app used to declare, once no live worker declares
            them.
        events: Publish each job's events for `echomq.events`, even if the app does not.
        log_payloads: Log each job's arguments, which may contain secrets.
        address: Where job processes find the app. You don't need it if the app is a module-level variable.

    Attributes:
        worn (str | None): Why the worker stopped to be replaced (for example `max_jobs` or `max_rss`). Otherwise None.

    Raises:
        InvalidInputError: An option is invalid.

    Example:
        ```python
        from echomq import Worker
        from tasks import mq, send

        send.enqueue("ada@example.org")
        Worker(mq, concurrency=50, burst=True).run()
        ```
    """

    def __init__(
        self,
        mq: App,
        *,
        queues: Queues | None = None,
        order: Order = "shares",
        concurrency: int | str = CONCURRENCY,
        burst: bool = False,
        grace: Seconds = GRACE,
        events: bool = False,
        lease: Seconds = timedelta(milliseconds=LEASE_MS),
        unknown_patience: Seconds = PATIENCE,
        max_jobs: int | None = None,
        max_rss: int | None = None,
        pool: int | None = None,
        log_payloads: bool = False,
        prune_schedules: bool = False,
        address: Address | None = None,
        claim_ahead: bool = True,
        warm: bool = False,
    ) -> None:
        if not isinstance(mq, App):
            raise InvalidInputError(f"Worker's first argument must be an EchoMQ, not {mq!r:.200}")
        if address is not None and not isinstance(address, Address):
            raise InvalidInputError(f"address must be an Address, as in Address('tasks:mq'), not {address!r:.200}")
        load_imports(mq)
        self._mq = mq
        self._weights = weights_of(mq, queues, order)
        self._queues = tuple(self._weights)
        self._strict = order == "strict"
        pool = None if pool is None else integer("pool", pool, least=1, most=MAX_CONCURRENCY)
        self._concurrency, self._max_concurrency = slot_range(concurrency, pool)
        self._is_auto = self._concurrency < self._max_concurrency
        self._is_plain_auto = concurrency == "auto"
        self._claims_ahead = flag("claim_ahead", claim_ahead) and self._concurrency > 1 and not self._strict
        self._burst = flag("burst", burst)
        self._events = flag("events", events) or mq.events
        self._stopping = Stopping(nonnegative_ms("grace", grace), self._hurry)
        self._lease_ms = span_ms("lease", lease)
        self._unknown_jobs = UnknownJobs(nonnegative_ms("unknown_patience", unknown_patience) / 1_000)
        self._host = Host(
            lifespan=Lifespan(
                on_lost=self._stopping.fail,
                lost_cleanup_s=self._stopping.grace_ms / 1_000,
                has_codec=mq.codecs.first is not None,
            ),
            side_threads=SideThreads(),
            server_ms=self._server_ms,
            expiry_ms=self._start_ms,
            hours_ms=self._hours_ms,
        )
        self._job_log = JobLog(arguments=flag("log_payloads", log_payloads), now_ms=self._server_ms)
        self._max_jobs = None if max_jobs is None else integer("max_jobs", max_jobs, least=1)
        self._max_rss = None if max_rss is None else integer("max_rss", max_rss, least=1)
        self._prune = flag("prune_schedules", prune_schedules)
        self._pool_size = pool or min(usable_cpus(), self._concurrency)
        self._warm = flag("warm", warm)
        self._number = 0
        self._is_first = True
        self._address = address
        self._periodic_tasks = mq.internal_periodic_tasks
        self.supervised = False
        """Whether a supervisor controls the worker. If so, repeated signals do not shorten the grace period."""
        self.tell: Callable[..., None] = lambda *_: None
        """Sends a message to the supervisor: `serving`, or `worn` with the numbers of claimed and unfinished jobs."""
        self.internal_old_jobs = OldJobs({})
        self.worn: str | None = None
        """Why the worker stopped in order to be replaced by a fresh process, or None."""
        self.standalone = False
        """Whether the process exists only for this worker, as with `echomq worker`."""
        self._owner = ProcessOwner(self, self._stopping, self._host, self._job_log)
        self._made_on_import = line_imported_by_child()
        self._consumers: list[Consumer] = []
        self._consumer_of: dict[str, Consumer] = {}

    @property
    def queues(self) -> tuple[str, ...]:
        """The queues that the worker serves."""
        return self._queues

    @property
    def consumers(self) -> tuple[Consumer, ...]:
        """One consumer per queue while serving, each with its job counts and event counters."""
        return tuple(self._consumers)

    def stop(self) -> None:
        """Stop claiming and give running jobs their grace period. A second call hands them back at once.

        Safe in any thread. It does nothing before `run` is called or `serve` has started, but it waits a tenth of a
        second for that, so it also works right after `thread.start()`.
        """
        self._stopping.stop()

    def stop_soon(self, *, at_once: bool = False) -> bool:
        """Stop the worker from any thread; `at_once` skips the grace period. Return False if it is not serving."""
        return self._stopping.stop_soon(at_once=at_once)

    async def serve(self) -> None:
        """Run jobs on the current event loop until `stop` is called or the burst is over.

        Except in a burst, it waits for a server that is unreachable or not ready. It never ends the process, so a plain
        function that outlasts the grace period is handed back and keeps running in its thread.

        Raises:
            StartupError: A startup hook, a lifespan or a worker-scoped dependency raised, or ended by itself later.
                With `warm`, this includes errors at the start of job processes.
            ConnectError: It gave up connecting.
            FenceError: The server holds data of another protocol version.
            JobDefinitionError: A job has annotations that cannot be used or evaluated.
            InvalidInputError: The process exceeds `max_rss` before its first job.
            EchoMQError: The worker is broken, as when a library has patched its process. The error that broke it is the
                cause.
        """
        protect_loggers()
        if self._mq.backend.test is None:
            keep_release()
        warn_if_monkey_patched()
        address = self._address_for_children()
        for job in self._mq.jobs.values():
            needs = job.arguments.needs  # this also rejects a bad definition now, rather than when the job runs
            if job.queue in self._weights and (address is None or not job.defaults.process):
                self._host.lifespan.require(needs.values())
            check_callbacks(job.defaults.callbacks, job.name, self._mq.names)
            check_callbacks_of_schedules(job, self._mq.names)
        check_annotations([job for job in self._mq.jobs.values() if job.queue in self._weights])
        self._digests = JobDigests(self._mq)
        self._stopping.reset()
        self.worn = None
        self._breakdown = Breakdown(self._stopping.break_down)
        with self._breakdown:
            await self._open_and_serve(address)
        if self._stopping.has_failed:
            try:
                await self._host.lifespan.raise_if_lost()
            except StartupError as error:
                # Log the error too, because the process may exit before any caller sees it.
                log.error("the worker has stopped, because %s", error)
                raise

    async def _open_and_serve(self, address: Address | None) -> None:
        async with AsyncExitStack() as stack:
            stack.enter_context(default_signals_in_forks(owns_process=self._owner.owns_process))
            stack.callback(allow_eviction())
            try:
                if not await self._open_unless_stopped(stack, address):
                    self._owner.note_cut_short()
                    if not self._stopping.has_failed:
                        doing = "starting" if self._warm else "connecting"
                        log.info("the worker was told to stop while it was %s", doing)
                    return
                jobs = counted(len(self._mq.jobs), "job function")
                least, most = self._concurrency, self._max_concurrency
                slots = f"{least} to {most}" if least < most else least
                log.info("serving %s: %s, %s at once", cut(", ".join(self._queues), 500), jobs, slots)
                self.tell("serving")
                await self._until_stopped()
                if self._stopping.has_failed and self._breakdown.error is None:
                    log.warning("%s; the worker will start no more jobs, and is stopping", LOSS_TEXT)
            except asyncio.CancelledError:
                if not self._stopping.may_exit:  # a job may run before all the consumers have started
                    self._owner.on_tasks_cancelled()
                raise

    def run(self) -> None:
        """Serve on a new event loop (uvloop if installed) until SIGTERM or SIGINT. Raises the same errors as `serve`.

        Either signal calls `stop`, as does SIGHUP from a closed terminal. Signals are handled only in the main thread.
        If a startup hook blocks the loop, a second signal still ends the process, provided no job is active.

        If a signal stops the worker and jobs outlast the grace period, the process exits with code 0 instead of
        returning, after the shutdown hooks and `atexit` functions. A job that still runs in a thread is handed back
        only then, so that it cannot keep running alongside its next run. A signal that arrives while the worker is
        connecting also ends the process. After `stop` or a burst, `run` returns.

        If a job cancels the worker's own tasks, the process exits with code 1 as if it had been killed, and its active
        jobs stall. Outside the main thread, or at an interactive prompt, `run` never ends the process.

        Raises `RuntimeError` where an event loop is running, and `InvalidInputError` under gevent.
        """
        with self._stopping.keeping_early_requests():
            self._owner.run()

    # Methods that assemble the worker's parts

    def internal_run_standalone(self, restart: Restart) -> None:
        """Run in a process that exists only for this worker. If the worker gets stuck, shut down and call `restart`."""
        self.standalone = True
        self._owner.run(restart)

    def internal_set_number(self, number: int, *, is_first: bool) -> None:
        """Set a supervised worker's number, counted from 0.

        Unless `is_first`, the worker keeps retrying if its warm pool fails to load, instead of raising.
        """
        self._number, self._is_first = number, is_first

    def internal_limit_grace(self, grace_s: float) -> None:
        """Shorten the grace period of a worker that is about to be stopped."""
        self._stopping.limit_grace(grace_s)

    async def _open_unless_stopped(self, stack: AsyncExitStack, address: Address | None) -> bool:
        """Open the worker's parts, with their cleanups on `stack`. Return False if the worker was stopped first."""
        opening = asyncio.ensure_future(self._open(stack, address))
        stop_requested = asyncio.ensure_future(self._stopping.begun.wait())
        try:
            done, _ = await asyncio.wait({opening, stop_requested}, return_when=asyncio.FIRST_COMPLETED)
        finally:
            stop_requested.cancel()
            opening.cancel()
            # Limit the wait: a thread that is starting an embedded server cannot be cancelled.
            await asyncio.wait({opening, stop_requested}, timeout=CLEANUP_TIMEOUT_S)
        if opening in done:
            opening.result()
        return opening in done

    async def _open(self, stack: AsyncExitStack, address: Address | None) -> None:
        keeper = LeaseKeeper(self._mq.connection_factory())
        keeper.internal_watch(self._breakdown.report)
        await keeper.start()
        stack.push_async_callback(keeper.stop)
        held = HeldJobs(self._mq.connection_factory(), self._lease_ms)
        notice = StopNotice(self._mq.connection_factory(), lambda: keeper.groups() + held.groups())
        stack.enter_context(self._stopping.using(notice))
        stack.callback(self._host.side_threads.close)
        stack.push_async_callback(self._host.lifespan.stop, self._stopping.at_once)
        server = ServerWait(self._mq.connection_factory(), patient=not self._burst)
        await server.start_hooks(partial(self._host.lifespan.start, self._mq.lifespan_hooks))
        stack.push_async_callback(abandoned_tasks.cancel_again)
        new_folder = missing_folder(self._mq)
        if self._is_plain_auto:
            self._max_concurrency = plain_auto_max(self._concurrency)
        schedules = ScheduleSync(self._mq, self._queues, prune=self._prune)
        identity = replace(
            schedules.identity(),
            signatures=self._digests.at_start,
            imported=self._digests.imported,
            main_name=self._mq.internal_main_name,
            import_job=import_on_demand if IMPORTERS else None,
        )
        pool = None if address is None else self._open_pool(stack, identity.name, address)
        loading = None if pool is None else PoolLoading(self._mq, self._queues, pool)
        if loading is not None:
            identity = replace(identity, load_report=loading.report)
        self._open_dispatcher(stack, identity, pool)
        sharing = len(self._queues) - len(self._host.batches.capacities)
        self._shared_concurrency = SharedConcurrency(
            self._concurrency,
            most=self._max_jobs,
            strict=self._strict,
            reserved=None if self._strict else reserved_slots(self._concurrency, sharing),
        )
        if self._max_rss is not None:
            check_max_rss(self._max_rss)
        if loading is not None and self._warm:
            if self._is_first:
                await loading.warm_or_raise()
            else:
                await loading.warm_with_retries([self._idle_heartbeat(queue, identity) for queue in self._queues])
        await server.retry(partial(self._sync_schedules, stack, schedules, identity))
        data_watch = DataWatch(uses_data_id=self._mq.backend.test is None)  # a test must leave no key behind
        await stack.enter_async_context(
            in_background(partial(scan_for_queues, self._mq.connection_factory(), data_watch))
        )
        await stack.enter_async_context(periodic_tasks.running(self._periodic_tasks, burst=self._burst))
        await self._start_consumers(stack, keeper, identity, held, server, data_watch)
        if new_folder is not None:
            report_new_folder(new_folder)

    async def _start_consumers(
        self,
        stack: AsyncExitStack,
        keeper: LeaseKeeper,
        identity: WorkerIdentity,
        held: HeldJobs,
        server: ServerWait,
        data_watch: DataWatch,
    ) -> None:
        on_exit = django_connections.close_all if self._is_auto else None
        threads, slots = ThreadPool(self._max_concurrency, "echomq queues", on_exit=on_exit), self._shared_concurrency
        stack.callback(threads.close)
        bundles = bundle_queues(
            self._mq.connection_factory(), self._queues, identity.name, threads, lambda: slots.is_contended
        )
        for bundle in bundles.values():
            bundle.watch(self._breakdown.report)
        self._consumers = [
            self._consumer(queue, keeper, identity, budget, bundles.get(queue))
            for queue, budget in self._budgets().items()
        ]
        self._consumer_of = dict(zip(self._queues, self._consumers, strict=True))
        watching = self._watch_slots(threads)
        stack.push_async_callback(self._shut_down)
        self._stopping.manage(self._consumers, self._host)
        hold = partial(self._owner.hold, held, can_isolate=self._host.pool is not None)
        for queue, consumer in self._consumer_of.items():
            consumer.internal_offer_cut_off_jobs(hold)
            consumer.internal_watch(self._breakdown.report)
            await server.retry(consumer.start)
            data_watch.check_at_start(queue, consumer)
        await stack.enter_async_context(watching)

    def _watch_slots(self, threads: ThreadPool) -> AbstractAsyncContextManager[None]:
        """Return a context manager that adjusts the number of slots, or that warns if a fixed number is too low."""
        with_slots = [self._consumer_of[queue] for queue in self._queues if queue not in self._host.batches.capacities]
        if self._is_auto and with_slots:
            from echomq.worker.concurrency.auto_slots import AutoSlots  # lazy import: only `auto` needs this module

            auto_slots = AutoSlots(with_slots, self._shared_concurrency, threads, self._max_concurrency)
            self.internal_old_jobs.count_in(self._consumer_of, then=auto_slots.fit_old_jobs)
            return in_background(auto_slots.keep_reviewing)
        self.internal_old_jobs.count_in(self._consumer_of)
        return in_background(partial(watch_slots, self._short_of_slots, with_slots, self._concurrency))

    def _open_pool(self, stack: AsyncExitStack, name: str, address: Address) -> ProcessPool:
        main, first_number = partial(run_job_process, worker=name), self._number * self._pool_size
        imports = (run_job_process.__module__,)
        pool = ProcessPool(
            main, address, self._pool_size, self._should_recycle, self._owner.end_s, first_number, imports=imports
        )
        # Close the pool even if startup fails before any consumer starts.
        stack.push_async_callback(pool.close, self._stopping.at_once)
        return pool

    def _open_dispatcher(self, stack: AsyncExitStack, identity: DeclaringWorker, pool: ProcessPool | None) -> None:
        declining = None
        if self._unknown_jobs.seconds:
            declining = Declining(self._mq, identity, self._unknown_jobs, self._uncount_job)
        self._isolation = Isolation(self._concurrency, 0 if pool is None else self._pool_size)
        self._host = host = replace(
            self._host, worker=identity.name, pool=pool, isolation=self._isolation, declining=declining
        )
        host.side_threads.bind()
        self._dispatcher = Dispatcher(self._mq, host)
        host.batches.open(self._batch_capacities(), BRIEF_WAIT_S if self._burst else math.inf)
        stack.callback(host.batch_threads.close)
        stack.callback(host.batches.close)

    def _uncount_job(self) -> None:
        self._shared_concurrency.internal_count_jobs(-1)

    def _batch_capacities(self) -> dict[str, int]:
        return batch_rooms(self._mq, self._queues)

    def _short_of_slots(self) -> dict[str, Consumer]:
        if self._host.pool is not None and self._host.pool.is_full:
            return {}  # the jobs may be waiting for a job process, not for a slot
        return {queue: consumer for queue, consumer in self._consumer_of.items() if consumer.internal_lacks_slot}

    async def _sync_schedules(self, stack: AsyncExitStack, schedules: ScheduleSync, identity: WorkerIdentity) -> None:
        if self._mq.fires_schedules:
            beats = [
                self._idle_heartbeat(queue, identity).beat()
                for queue in self._queues
                if queue in (identity.schedules or ())
            ]
            await stack.enter_async_context(syncing(schedules, beats))
        else:
            log.info(
                "schedules are off (schedules=False or ECHOMQ_SCHEDULES=0): this worker will not register or fire any"
            )

    def _idle_heartbeat(self, queue: str, identity: WorkerIdentity) -> Heartbeat:
        return Heartbeat(queue, identity, lambda: (), lambda: self._concurrency, lambda: self._lease_ms)

    def _budgets(self) -> dict[str, Budget | None]:
        """Return the limits that each queue shares with the others, or None for a queue that needs none."""
        slots = self._shared_concurrency
        shared = slots if len(self._queues) > 1 or self._max_jobs is not None else None
        budgets: dict[str, Budget | None] = dict.fromkeys(self._queues, shared)
        capacities, timed_out = self._host.batches.capacities, self._host.batches.timed_out
        for queue in capacities:
            budgets[queue] = BatchSlots(slots, timed_out, default_lane_weight(self._mq, queue))
        pooled = sorted(process_queues(self._mq) & (budgets.keys() - capacities.keys()))
        if pooled and self._host.pool is not None and self._pool_size < self._max_concurrency:
            names = cut(", ".join(pooled), 500)
            log.info(
                "all jobs in %s have process=True, so the process pool limits them to %d at once",
                names,
                self._pool_size,
            )
            budgets |= dict.fromkeys(pooled, PoolSlots(slots, Line(self._pool_size, strict=self._strict)))
        return budgets

    def _server_ms(self, queue: str) -> int:
        return self._consumer_of.get(queue, self._consumers[0]).server_ms()

    def _start_ms(self, queue: str) -> int:
        return self._consumer_of.get(queue, self._consumers[0]).internal_start_ms()

    def _hours_ms(self, queue: str) -> int:
        """Return the server time to use when checking a job's hours.

        This is the estimated server time, but never earlier than the job's claim. The estimate can lag behind, so a job
        that is due just as its hours begin would otherwise appear to be outside them.
        """
        return max(self._server_ms(queue), self._start_ms(queue))

    def _consumer(
        self,
        queue: str,
        keeper: LeaseKeeper,
        identity: WorkerIdentity,
        shared: Budget | None,
        bundle: QueueBundle | None,
    ) -> Consumer:
        route, batch_capacity = partial(self._dispatcher.route, queue), self._host.batches.capacities.get(queue)
        if batch_capacity is not None:
            route = partial(self._dispatcher.route_in_batch_queue, asyncio.Semaphore(self._concurrency), queue)
        return Consumer(
            self._mq.connection_factory(),
            queue,
            Router(route, partial(self._dispatcher.route_in_thread, queue)),
            concurrency=batch_capacity or self._concurrency,
            lease_ms=self._lease_ms,
            max_stalled=max_stalled(can_isolate=self._host.pool is not None),
            lapse_rules=lapse_rules(self._lease_ms),
            on_send=self._isolation.call_back,
            pump=self._mq.fires_schedules,
            keeper=keeper,
            who=identity,
            budget=shared,
            group=bundle,
            weight=self._weights[queue],
            events=self._events,
            interrupt=True,
            follower=partial(self._dispatcher.callback_factory.for_owed, queue),
            teller=self._job_log,
            recorder=RunRecorder(
                queue,
                identity.name,
                self._mq.names,
                self._mq.info_kept,
                counts=self._mq.keeps_history,
                now_ms=self._server_ms,
            ),
            ahead=self._mq.ahead_ms,
            on_break=self._owner.on_tasks_cancelled,
            claim_ahead=self._claims_ahead and batch_capacity is None,
        )

    def _address_for_children(self) -> Address | None:
        """Return the address from which job processes load the app.

        If there is no usable address, return None, or raise if a job needs a job process.
        """
        if self._made_on_import:
            raise missing_guard(self._made_on_import)
        if self._mq.backend.test is not None and django_connections.is_set_up():
            return None  # a job process would read the settings anew, and use the real database instead of the test's
        address = self._address or address_of(self._mq)
        unguarded = None if address is None else unguarded_line(address)
        if address is not None and not unguarded:
            return address
        for job in self._mq.jobs.values():
            if job.defaults.process and job.queue in self._queues:
                if unguarded:
                    raise missing_guard(unguarded)
                raise InvalidInputError(
                    f"job {job.name!r} has process=True, so a separate process must be able to import it: define the "
                    "job and the EchoMQ as globals in a .py file (which a notebook can import), or remove process=True"
                )
        return None

    def _should_recycle(self, process: JobProcess) -> bool:
        if process.lifespan_lost.done():
            return True
        jobs, rss = self._max_jobs, self._max_rss
        return (jobs is not None and process.jobs >= jobs) or (rss is not None and process.rss > rss)

    # Methods that serve until there is a reason to stop

    async def _until_stopped(self) -> None:
        watched: set[asyncio.Task[Any]] = {asyncio.ensure_future(self._stopping.begun.wait())}
        if self._burst:
            watched.add(asyncio.ensure_future(self._until_empty()))
        if self._owner.is_replaceable or self._max_jobs is not None or self._max_rss is not None:
            watched.add(asyncio.ensure_future(self._until_limit_reached()))
        try:
            done, _ = await asyncio.wait(watched, return_when=asyncio.FIRST_COMPLETED)
            for task in done:
                task.result()
        finally:
            for task in watched:
                task.cancel()
            await asyncio.wait(watched)

    async def _until_limit_reached(self) -> None:
        def needs_replacing() -> bool:
            return self._owner.is_replaceable and any(consumer.internal_is_stuck for consumer in self._consumers)

        def unfinished_jobs() -> list[ActiveJob]:
            # Leave out batches, whose jobs may wait for a long time without starting.
            queues = self._consumer_of.keys() - self._host.batches.capacities.keys()
            return [active for queue in queues for active in self._consumer_of[queue].internal_jobs_in_slots()]

        self.worn = await limit_reached(self._shared_concurrency, self._max_rss, needs_replacing, unfinished_jobs)
        self._stopping.stop_claiming()
        log.info("%s; it will finish its active jobs and then be replaced", self.worn)

    async def _until_empty(self) -> None:
        """Wait until a burst is over: a round of claims finds nothing.

        The round counts only if no job was running when it started, because a running job could enqueue more. Nor
        does it count at the `max_jobs` limit, where nothing is claimed.
        """
        claimed = -1
        while claimed != self._claimed() or self._shared_concurrency.internal_is_spent:
            await self._all_idle()
            claimed = -1 if self._isolation.has_waiting else self._claimed()
            await asyncio.gather(*(consumer.beat() for consumer in self._consumers))
            # Wait again, because a consumer that had no free slot during its beat has not tried to claim yet.
            await self._all_idle()
        # Stop claiming now. A job claimed later would be handed back, perhaps after the other burst workers have ended.
        self._stopping.stop_claiming()
        run = self._dispatcher.runs_started
        others = f", {counted(claimed - run, 'was', 'were')} postponed or died without running" if claimed > run else ""
        log.info("nothing is left to claim; %s run%s", counted(run, "job was", "jobs were"), others)

    async def _all_idle(self) -> None:
        while busy := [consumer for consumer in self._consumers if not consumer.drained]:
            for consumer in busy:
                if not consumer.drained:
                    await consumer.parked.next()

    def _claimed(self) -> int:
        return sum(consumer.tally.claimed for consumer in self._consumers)

    async def _shut_down(self) -> None:
        is_worn, report = self.worn is not None, partial(self.tell, "worn", self._claimed())
        try:
            async with reporting_unfinished_jobs(self._consumer_of, report) if is_worn else nullcontext():
                await self._stopping.shut_down(is_worn=is_worn)
        except Exception as error:  # noqa: BLE001  (`serve` raises it)
            self._owner.note_cut_short()
            self._breakdown.record("its stop", error)
        self._owner.limit_hooks_before_restart()
        if self._breakdown.error is not None:
            self._breakdown.limit_cleanup(self._owner.end_s)
            self._owner.limit_end_of_broken_worker()

    def _hurry(self) -> None:
        self._owner.hurry()
