"""The worker's side of a run in a job process. For the other side, see `worker/inside_job_process/main_loop.py`."""

from __future__ import annotations

import logging
from typing import Final

from echomq._system import system
from echomq.app.jobs.job_context import JobContext
from echomq.app.jobs.retry_snooze_discard import Snooze
from echomq.helpers.once import Once
from echomq.protocol.replies import Claimed
from echomq.runtime.active_jobs import ActiveJob, set_started
from echomq.runtime.cancellation import CancelToken, RunToken
from echomq.runtime.outcomes import Lapsed, Mismatched, Outcome
from echomq.worker.child_processes.cleanup import Cleanup
from echomq.worker.child_processes.process_handle import Outcomes
from echomq.worker.child_processes.process_pool import JobProcessDiedError, JobProcessUnavailableError, ProcessPool
from echomq.worker.execution import timeouts
from echomq.worker.execution.batch_halving import Answers, Member, may_start
from echomq.worker.execution.batches import Batches
from echomq.worker.execution.declining import outcome_of
from echomq.worker.execution.job_run import Run
from echomq.worker.execution.lapsed_jobs import ALONE_FROM, check_before_process
from echomq.worker.execution.lifespan import needs_of
from echomq.worker.execution.start_rules import StartRules

log: Final = logging.getLogger("echomq.worker")


class ProcessRuns:
    """Runs jobs that have `process=True` or have stalled twice. It is also the `Caller` for `process=True` batches."""

    def __init__(self, pool: ProcessPool, rules: StartRules, batches: Batches) -> None:
        self._pool = pool
        self._rules = rules
        self._batches = batches
        self._cleanup_warning = Once()
        self.started = 0
        """The number of runs started, excluding jobs that no job process could start."""

    async def run(self, run: Run, token: CancelToken | None) -> Outcome:
        """Run a job in a job process, by itself or in a batch."""
        self.started += 1
        run.begin(token if isinstance(token, ActiveJob) else None)
        context = run.context(token)
        context.enter(run.timeout_ms)
        try:
            if run.claimed.stalled < ALONE_FROM and self._batches.collects(run):
                outcome = await self._run_in_batch(Member(run, token, run.timeout_ms))
            else:
                outcome = await self._run_singly(run, token, context)
        except JobProcessDiedError as error:
            return Lapsed(str(error))
        except TimeoutError:
            return run.timed_out(context, "its process was killed")
        except JobProcessUnavailableError as error:
            self.started -= 1
            return await outcome_of(self._rules.decline(run.queue, run.claimed, run.job.name, str(error)))
        if isinstance(outcome, Mismatched):
            self.started -= 1
            set_started(token, has_started=False)
            outcome = await outcome_of(self._rules.decline(run.queue, run.claimed, run.job.name, outcome.error))
        return run.ended(outcome)

    async def _run_singly(self, run: Run, token: CancelToken | None, context: JobContext) -> Outcome:
        async def check() -> Outcome | None:
            rules = self._rules
            if refusal := rules.check_lifespan() or rules.check_time(run, token) or rules.check_lane(run, token):
                return await outcome_of(refusal)
            refusal = await check_before_process(run.job, run.queue, token)
            set_started(token, has_started=refusal is None)
            return refusal

        return await self._pool.run(
            run.queue,
            run.claimed,
            fresh=run.claimed.stalled >= ALONE_FROM,
            limit_s=timeouts.process_limit_s(run.timeout_ms, is_coroutine=run.job.is_coroutine),
            on_extend=context.grant,
            check=check,
            needs_of=needs_of(run.job),
            takes_place=run.job.defaults.process,
            cleanup=None if run.job.defaults.cleanup_ms is None else self._cleanup_of(run, token, context),
        )

    def _cleanup_of(self, run: Run, token: CancelToken | None, context: JobContext) -> Cleanup | None:
        if system.INTERRUPT is not None and isinstance(token, ActiveJob):
            return Cleanup((run.job.defaults.cleanup_ms or 0) / 1_000, token, lambda: context.limit_ms)
        if self._cleanup_warning.is_first():
            log.warning(
                "cleanup has no effect on %s, which lacks the signal for it: at a timeout or a cancel, the process of "
                "a job such as %s is killed",
                system.NAME,
                run.job.name,
            )
        return None

    async def _run_in_batch(self, member: Member) -> Outcome:
        try:
            outcome: Outcome = await self._batches.join(member, self)
        except Snooze:
            assert member.refusal is not None
            return member.refusal
        finally:
            member.note_reported()
        return outcome

    def prepare(self, member: Member) -> Outcome | None:
        """See `Caller`."""
        return self._rules.check_again(member.run, member.token, was_called=member.was_called)

    def can_interrupt(self, _member: Member, /) -> bool:
        """See `Caller`."""
        return True

    async def call(self, members: list[Member], _token: RunToken, /) -> Answers:
        """Send the jobs of a batch call to one job process, and return each job's outcome as its answer.

        The process decodes the jobs and collects them into a batch itself.
        """
        first, claims = members[0].run, list[Claimed]()

        async def check() -> Outcomes | None:
            may_start(members, self)  # check again, as the wait for a process may have been long
            for member in members:
                set_started(member.token, has_started=True)
                claims.append(member.run.claimed)
            return None if claims else Outcomes([])

        def may_finish() -> bool:
            """Return False if any job has lost its lease. That job runs elsewhere, so the call must be stopped."""
            return not any(isinstance(member.token, ActiveJob) and member.token.lost for member in members)

        limit_s = timeouts.process_limit_s(first.timeout_ms, is_coroutine=False)
        try:
            ended = await self._pool.run(
                first.queue,
                claims,
                fresh=False,
                limit_s=limit_s,
                check=check,
                needs_of=needs_of(first.job),
                may_finish=may_finish,
            )
        except TimeoutError:
            return TimeoutError(f"not done after {first.timeout_ms} ms; its process was killed")
        except (JobProcessDiedError, JobProcessUnavailableError) as error:
            return error
        return ended.each if isinstance(ended, Outcomes) else [ended] * len(members)
