"""A job ends the same however it runs: every kind of job, in every host, with every outcome.

Each runs with and without middleware, and with and without a dependency. All are compared with the outcome's one entry
in `EXPECTED`, so none of this may change anything, except as `expected_of` explains. The jobs are in
`support.ways_to_run`.
"""

from __future__ import annotations

import asyncio
import gc
from contextvars import ContextVar
from dataclasses import dataclass, replace
from itertools import product
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from echomq import EchoMQ, Worker, current_job, jobs, mint
from echomq.errors import ResultError
from support.apps import burst
from support.consumer_scene import until
from support.ways_to_run import GROUPS, INTERRUPTIONS, KINDS, WITH_MIDDLEWARE, WITHOUT_MIDDLEWARE, events_in, job_name

HOSTS = ("worker", "drain", "drain with one slot", "eager", "async eager")


@dataclass(frozen=True)
class Expected:
    """A job's state with its result or error, and the last events of its function, dependency and middleware."""

    end: str
    function: tuple[str, ...] = ("started",)
    dependency: str | None = "rollback"
    hook: str | None = None
    is_killed: bool = False

    def events(self):
        dependency = [] if self.dependency is None else [f"dependency {self.dependency}"]
        hook = [] if self.hook is None else [f"hook {self.hook}"]
        begin = [] if self.hook is None else ["dependency begin"]
        return ["hook before", *begin, *self.function, *dependency, *hook, "hook around"]


RETURNED, INTERRUPTED = ("started", "returned"), ("started", "interrupted")
SUCCESS = Expected("completed: 7", RETURNED, "commit", "after")
NO_RESULT = replace(SUCCESS, end="completed: ResultError")
GROUP_RUNS_AGAIN, GROUP_IS_FINAL = "error ExceptionGroup, runs again", "error ExceptionGroup, final"
EXPECTED = {
    "returns": SUCCESS,
    "returns NaN": NO_RESULT,
    "returns a proxy": NO_RESULT,
    "returns a count": NO_RESULT,
    "returns too many": NO_RESULT,
    "returns too few": Expected("dead: ValueError: job ...", RETURNED, hook="error ValueError, final"),
    "raises": Expected("dead: KeyError: 'no'", hook="error KeyError, final"),
    "raises once": SUCCESS,
    "exits": Expected("dead: SystemExit: 3", hook="error SystemExit, final"),
    "snoozes": Expected("scheduled: 0 failures", hook="error Snooze, runs again"),
    "discards": Expected("dead: discarded: no use", hook="error Discard, final"),
    "returns Snooze": Expected("scheduled: 0 failures", hook="error Snooze, runs again"),
    "returns Discard": Expected("dead: discarded: no use", hook="error Discard, final"),
    "group snoozes": Expected("scheduled: 0 failures", hook=GROUP_RUNS_AGAIN),
    "group discards": Expected("dead: discarded: no use", hook=GROUP_IS_FINAL),
    "group cancels": Expected("dead: cancelled: no use", hook=GROUP_IS_FINAL),
    "group retries once": SUCCESS,
    "group matches discard_on": Expected("dead: PermissionError: no", hook=GROUP_IS_FINAL),
    "group snoozes and raises": Expected("dead: KeyError: 'no' (and IndexError)", hook=GROUP_IS_FINAL),
    "group disagrees once": SUCCESS,
    "fails in hook before": Expected("dead: OSError: hook before", (), None),
    "fails in hook after": SUCCESS,
    "fails in hook around": replace(SUCCESS, end="dead: OSError: hook around"),
    "fails in dependency begin": Expected("dead: OSError: dependency begin", (), None, "error OSError, final"),
    "fails in dependency commit": replace(SUCCESS, end="dead: OSError: dependency commit", hook="error OSError, final"),
    "times out": Expected("dead: TimeoutError: not done after {ms} ms", INTERRUPTED, hook="error TimeoutError, final"),
    "is cancelled": Expected("dead: cancelled", INTERRUPTED, hook="error CancelledError, final"),
    "is stopped": Expected("pending: 0 failures", INTERRUPTED, hook="error CancelledError, runs again"),
}
FIRST_OF_TWO_ATTEMPTS = {
    "raises once": Expected("", hook="error KeyError, runs again"),
    "group retries once": Expected("", hook=GROUP_RUNS_AGAIN),
    "group disagrees once": Expected("", hook=GROUP_RUNS_AGAIN),
}
DEAD_AT_ONCE = (
    "returns Discard",
    "discards",
    "is cancelled",
    "group discards",
    "group cancels",
    "group matches discard_on",
)


@dataclass
class Cell:
    host: str
    has_middleware: bool
    kind: str
    has_dependency: bool
    outcome: str
    timeout_ms: int = 50
    path: Any = None
    job: Any = None

    @property
    def is_collected(self):
        """Whether the job waits for a batch's call. In the other hosts, its item is called like any job."""
        return "batch" in self.kind and self.host in ("worker", "drain")

    @property
    def has_started(self):
        return "started" in events_in(self.path)

    def has(self, event):
        return (self.has_middleware or "hook" not in event) and (self.has_dependency or "dependency" not in event)

    def has_meaning(self):
        if "step" in self.kind:  # the values and interruptions of steps have their own tests
            return self.outcome in GROUPS
        if self.outcome in ("returns a count", "returns too many", "returns too few"):
            return "batch" in self.kind
        if self.outcome in ("returns Snooze", "returns Discard"):
            return "generator" not in self.kind  # it would be yielded
        if self.outcome == "is stopped":
            return self.host == "worker"
        if self.outcome in INTERRUPTIONS and "eager" in self.host:  # the sender waits, and no thread is timed
            return self.outcome == "times out" and "async" in self.kind
        return self.has(self.outcome)


def expected_of(cell):
    """Return the outcome's entry, with the exceptions that apply to the cell."""
    expected = EXPECTED[cell.outcome]
    if "generator" in cell.kind and expected is NO_RESULT:
        # A generator is not finished when an item turns out to be unstorable. It is dead, without a retry.
        return Expected("dead: discarded: item 1...", RETURNED, hook="error Discard, final")
    if cell.outcome not in INTERRUPTIONS or "async" in cell.kind:
        return expected
    if "process" in cell.kind:
        # A job process is killed, so its hooks and dependencies may not finish.
        suffix = "; its process was killed" if cell.outcome == "times out" else ""
        return replace(expected, end=expected.end + suffix, is_killed=True)
    # Nothing can interrupt a thread. Its hooks see what it does, unless they are those of a job that waits for it.
    in_thread = in_a_thread(cell, expected)
    return replace(in_thread, hook=expected.hook) if cell.is_collected else in_thread


def in_a_thread(cell, expected):
    if cell.outcome == "is cancelled":  # the function checks for it
        return Expected(expected.end, hook="error Cancelled, final")
    if cell.outcome == "is stopped":
        return replace(SUCCESS, end=expected.end)
    end = f"{expected.end}; its function still runs in its thread..."
    if "generator" in cell.kind:  # each `yield` checks
        return Expected(end, RETURNED, hook="error Cancelled, final")
    return replace(expected, end=end, function=RETURNED)


def expected_events(cell):
    earlier = FIRST_OF_TWO_ATTEMPTS[cell.outcome].events() if "once" in cell.outcome else []
    return [event for event in earlier + expected_of(cell).events() if cell.has(event)]


# Running the cells


async def send(mq, cell, folder):
    cell.path = folder / f"{job_name(cell.kind, cell.has_dependency)} {cell.outcome} {cell.timeout_ms}"
    cell.path.touch()
    # A job that must not run again has a second attempt, so that a retry would show.
    is_failure = EXPECTED[cell.outcome].end.startswith("dead") and cell.outcome not in DEAD_AT_ONCE
    options = {"timeout": cell.timeout_ms / 1_000} if cell.outcome == "times out" else {}
    job = mq.jobs[job_name(cell.kind, cell.has_dependency)].options(max_attempts=1 if is_failure else 2, **options)
    arguments = cell.outcome, str(cell.path)
    cell.job = await (asyncio.to_thread(job.enqueue, *arguments) if cell.host == "eager" else job.aenqueue(*arguments))


async def cancel_when_started(cell):
    await until(lambda: cell.has_started)
    await cell.job.acancel()


async def run(mq, host, cells, folder):
    for cell in cells:
        await send(mq, cell, folder)
    async with asyncio.TaskGroup() as tasks:
        for cell in cells:
            if cell.outcome == "is cancelled":
                tasks.create_task(cancel_when_started(cell))
        if host == "worker":
            await Worker(mq, burst=True).serve()
        elif "drain" in host:
            await mq.drain(concurrency=10 if host == "drain" else 1, raise_errors=False, timeout=None)
    # On a busy machine, a timeout may come before the function has started.
    if too_early := [cell for cell in cells if cell.outcome == "times out" and not cell.has_started]:
        for cell in too_early:
            cell.timeout_ms *= 2
        await run(mq, host, too_early, folder)
        gc.collect()  # Python warns of the coroutines that never started, which must not happen in a later test


async def run_and_stop(mq, cells, folder):
    for cell in cells:
        await send(mq, cell, folder)
    worker = Worker(mq, grace=0, concurrency=len(cells), pool=len(cells))
    serving = asyncio.create_task(worker.serve())
    try:
        await until(lambda: all(cell.has_started for cell in cells))
    finally:
        worker.stop()
        await serving
        Path(folder, "stopped").touch()


async def end_of(cell):
    info = await cell.job.ainfo()
    if info.state == "dead":
        return f"dead: {info.error.splitlines()[0]}"
    if info.state != "completed":
        return f"{info.state.value}: {info.failures} failures"
    try:
        result = await cell.job.result(0)
    except ResultError:
        return "completed: ResultError"
    return f"completed: {result[0] if 'generator' in cell.kind else result}"


async def differences(cell):
    expected, end = expected_of(cell), await end_of(cell)
    text, has_more, _ = expected.end.format(ms=cell.timeout_ms).partition("...")
    if not (end.startswith(text) if has_more else end == text):
        return [f"{cell.path.name}: {end!r}, not {expected.end!r}"]
    wanted = expected_events(cell)
    outlives_job = cell.outcome in INTERRUPTIONS and "plain" in cell.kind
    if outlives_job:
        await until(lambda: len(events_in(cell.path)) >= len(wanted), f"{cell.path.name} has ended")
    events = events_in(cell.path)
    if expected.is_killed:
        events, wanted = [event for event in events if event in ("started", "dependency commit")], ["started"]
    elif outlives_job and cell.is_collected:  # the job's hooks run beside the call
        events, wanted = sorted(events), sorted(wanted)
    return [] if events == wanted else [f"{cell.path.name}: {events}, not {wanted}"]


@pytest.fixture(autouse=True)
def patient_with_cleanups(monkeypatch):
    """A cancelled coroutine is not abandoned, however slow the machine."""
    monkeypatch.setattr("echomq.runtime.consumer.abandoned_tasks.UNWIND_S", 60)
    monkeypatch.setattr("echomq.worker.execution.timeouts.UNWIND_S", 60)
    monkeypatch.setattr("echomq.runtime.consumer.shutdown.CANCEL_S", 60)


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
@pytest.mark.parametrize(
    "has_middleware", [pytest.param(False, marks=pytest.mark.slow), True], ids=["no middleware", "middleware"]
)
@pytest.mark.parametrize(
    "host", [pytest.param(host, marks=() if host == "worker" else pytest.mark.slow) for host in HOSTS]
)
@pytest.mark.parametrize("place", ["here", pytest.param("in a job process", marks=pytest.mark.slow)])
@pytest.mark.usefixtures("forked_job_processes")
async def test_every_kind_of_job_has_the_expected_outcome(server, tmp_path, place, host, has_middleware):
    mq = WITH_MIDDLEWARE if has_middleware else WITHOUT_MIDDLEWARE
    kinds = [kind for kind in KINDS if ("process" in kind) == (place != "here")]
    table = (Cell(host, has_middleware, *rest) for rest in product(kinds, (False, True), EXPECTED))
    cells = [cell for cell in table if cell.has_meaning()]
    async with mq.eager() if "eager" in host else mq.testing(server.url):
        await run(mq, host, [cell for cell in cells if cell.outcome != "is stopped"], tmp_path)
        if stopped := [cell for cell in cells if cell.outcome == "is stopped"]:
            await run_and_stop(mq, stopped, tmp_path)
        wrong = [line for cell in cells for line in await differences(cell)]
    assert not wrong, "\n".join(wrong)


@pytest.mark.parametrize("host", HOSTS[:4])
def test_middleware_wraps_a_batch_call_only_in_eager_mode_or_a_one_slot_drain(mq, server, queue, host):
    """The one difference between hosts that a job's function can see. `docs/batches.md` explains it."""
    tenant = ContextVar("tenant", default="unknown")
    mq.middleware(SimpleNamespace(before=lambda job: tenant.set("acme")))
    read = mq.batch(name="read", queue=queue, size=1)(lambda items: [tenant.get()])
    assert result_in(host, read, server) == ("unknown" if host in ("worker", "drain") else "acme")


@pytest.mark.parametrize("host", HOSTS[:4])
def test_middleware_that_a_startup_hook_adds_is_used(mq, server, host):
    mq.on_startup(lambda: mq.middleware(SimpleNamespace(before=lambda job: job.state.update(tenant="acme"))))
    read = mq.job(name="read")(lambda item: current_job().state.get("tenant"))
    assert result_in(host, read, server) == "acme"


@pytest.mark.parametrize("host", HOSTS[:3])
def test_default_on_dead_is_called_for_an_unknown_job(server, host):
    heard = []
    with EchoMQ(on_dead="page") as mq, mq.testing(server.url):
        mq.job(name="page")(lambda failure: heard.append(failure["name"]))
        mq.run(jobs.enqueue(mq.default_queue, mint(), b'{"v":1,"job":"gone","args":[],"kwargs":{}}'))
        work_off(mq, host)
    assert heard == ["gone"]


def work_off(mq, host):
    if host == "worker":
        burst(mq, unknown_patience=0)
    else:
        mq.drain_blocking(concurrency=10 if host == "drain" else 1, raise_errors=False)


def result_in(host, function, server):
    mq = function.mq
    with mq.eager() if host == "eager" else mq.testing(server.url):
        job = function.enqueue(1)
        work_off(mq, host)
        return job.get(0)
