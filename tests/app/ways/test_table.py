"""A job is the same job however it is sent: every option, in every way of `support.ways`, with real jobs.

A probe checks the effect of one option. It yields wherever a worker has to run, so that all the ways share that worker.
A cell that has no meaning is listed with its way, and is checked for what the list says of it.
"""

from __future__ import annotations

import inspect
import multiprocessing
import os
import re
import subprocess
import sys
import traceback
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from functools import partial
from importlib import import_module
from operator import attrgetter
from pathlib import Path
from tempfile import TemporaryDirectory
from types import SimpleNamespace
from typing import Any

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import sessionmaker

import echomq
from echomq import Dedup, EchoMQ, Hours, InvalidInputError, JobContext, State, mint
from echomq.app.app_loader import TARGETS
from echomq.app.client.send_options import NO_OPTIONS, OPTIONS
from echomq.app.inspect.lanes import lanes
from echomq.app.jobs.decorator_options import JobOptionsDict
from echomq.integrations.sqlalchemy_outbox import Outbox
from echomq.protocol.discovery import queues
from echomq.protocol.keys import keys
from echomq.testing.clock import Clock
from support.apps import burst, live_worker
from support.colliding_proxy import OTHER_STATES, CollidingProxy
from support.deaths import kill
from support.hours import span_from_now
from support.raw import RawClient
from support.servers import Server, wait_until
from support.ways import (
    JOINS_LATER,
    KILLED,
    MOVE,
    OF_A_SEND,
    PARENT_EXISTS,
    WAYS,
    Cell,
    Steps,
    Verdict,
    Wait,
    Way,
    note,
    step,
)

HOUR, DAY = 3_600, 86_400
OWN = attrgetter("name")
"""A lane, key or id that no other cell has."""
LISTENER = attrgetter("listener")


@dataclass(frozen=True)
class Probe:
    """A column of the table. `given`, `does` and `in_definition` are explained in `Cell`."""

    option: str
    check: Callable[[Cell], Steps]
    given: dict[str, Any]
    does: Callable[[Cell, JobContext], object]
    app: dict[str, Any] = field(default_factory=dict)
    in_definition: bool = False
    needs_proxy: bool = False

    @property
    def name(self) -> str:
        return f"{self.option} in @mq.job" if self.in_definition else self.option

    def cell(self, way: Way, stage: Any) -> Cell:
        return Cell(way, stage, self.given, self.in_definition, self.does)


PROBES: list[Probe] = []


def probe(option: str, does: Any = lambda cell, job: job, app: Any = None, **given: Any) -> Callable[[Any], Any]:
    """Add a column, and a second one if both a send and `@mq.job` take these options."""

    def add(check: Callable[[Cell], Steps]) -> Callable[[Cell], Steps]:
        PROBES.append(Probe(option, check, given, does, app or {}))
        if given and given.keys() <= OF_A_SEND & JobOptionsDict.__annotations__.keys():
            PROBES.append(replace(PROBES[-1], in_definition=True))
        return check

    return add


def sees(option: str, look: Callable[[Cell, JobContext], object], expected: Any, **given: Any) -> None:
    """Add the column of an option that shows in the running job. `expected` may be a function of the cell."""

    @probe(option, look, **given)
    def check(cell: Cell) -> Steps:
        yield from cell.run()
        assert cell.seen == [expected(cell) if callable(expected) else expected]


def fails(cell: Cell, job: JobContext) -> None:
    cell.seen.append(job)
    raise RuntimeError("as it should")


def hours_until(when: datetime | None) -> int | None:
    return when and round((when - datetime.now(UTC)) / timedelta(hours=1))


def expires_in_hours(cell: Cell, job: JobContext) -> int | None:
    at_ms = job._envelope.expires_ms
    return at_ms and hours_until(datetime.fromtimestamp(at_ms / 1_000, UTC))


def limits_in_force(cell: Cell, job: JobContext) -> list[tuple[int | None, str | None]]:
    return [(lane.limit, lane.rate) for lane in cell.mq.run(lanes(job.queue, [job.lane or ""]))]


def every_other_two_hours() -> Hours:
    """Closed now, open in two hours, closed in four and open in six."""
    return Hours(f"{span_from_now(1, 3)},{span_from_now(5, 7)}", tz="UTC")


class Reversed:
    name = "reversed"

    def encode(self, data: bytes, /) -> bytes:
        return data[::-1]

    decode = encode


sees("lane", lambda cell, job: job.lane, lambda cell: cell.mq.lane(cell.name).id, lane=OWN)
sees("lane_by", lambda cell, job: job.lane, lambda cell: cell.mq.lane("first").id, lane_by="tag")
sees("lane_limit", limits_in_force, [(3, None)], lane=OWN, lane_limit=3)
sees("lane_rate", limits_in_force, [(None, "7/1h")], lane=OWN, lane_rate="7/1h")
sees("queue", lambda cell, job: job.queue, lambda cell: cell.mq.queue(cell.other).name, queue=attrgetter("other"))
sees("meta", lambda cell, job: dict(job.meta), {"shop": "acme"}, meta={"shop": "acme"})
sees("timeout", lambda cell, job: hours_until(job.deadline), 5, timeout=5 * HOUR)
sees("expires", expires_in_hours, 24, expires=DAY)
sees("prefix", lambda cell, job: "acme:" in job.queue, True, app={"prefix": "acme"})
sees("codec", lambda cell, job: b'"first"' in job._claimed.payload, False, app={"codec": Reversed()})


@probe("after", after=(HOUR,))
@probe("during", during=lambda cell: every_other_two_hours())
@probe("at", at=lambda cell: (datetime.now(UTC) + timedelta(hours=1),))
def waits_for_its_time(cell: Cell) -> Steps:
    yield from cell.run()
    assert cell.ran == []
    yield Wait.LATER
    assert cell.ran == ["first"]


@probe("priority", lambda cell, job: cell.mq.handle(job.id, queue=job.queue).info().priority, priority=-2)
def lets_a_later_job_pass(cell: Cell) -> Steps:
    yield from cell.send()
    cell.job.options(priority=-1).enqueue("rival")
    yield Wait.DRAIN
    assert (cell.ran, cell.seen) == (["rival", "first"], [-1, -2])


def fails_at_first(cell: Cell, job: JobContext) -> None:
    if len(cell.ran) == 1:
        raise RuntimeError("as it should")


@probe("lane_ordered", fails_at_first, lane=OWN, lane_ordered=True, backoff=HOUR)
def is_not_overtaken_while_it_waits_for_its_retry(cell: Cell) -> Steps:
    yield from cell.run()
    cell.job.enqueue("rival")
    yield Wait.DRAIN
    assert cell.ran == ["first"]
    yield Wait.LATER
    assert cell.ran == ["first", "first", "rival"]


@probe("order", lane=OWN, lane_ordered=True)
def is_not_overtaken_by_the_next_send(cell: Cell) -> Steps:
    """With a live worker the order of arrival decides, and in a paused lane that of the ids."""
    if JOINS_LATER.search(cell.name) or cell.way.mode.startswith("eager"):
        return
    lane, cell.followers = cell.mq.lane(cell.name), [cell.job.s("second")]
    yield Wait.DRAIN  # so that every job is defined
    with live_worker(cell.mq):
        yield from cell.send("first")
        cell.mq.enqueue_many(cell.take_followers())
        wait_until(lambda: len(cell.ran) == 2)
    lane.pause()
    cell.followers = [cell.job.s("fourth")]
    yield from cell.send("third")
    cell.mq.enqueue_many(cell.take_followers())
    yield Wait.DRAIN
    lane.resume()
    yield Wait.DRAIN
    assert cell.ran == ["first", "second", "third", "fourth"]


def two_sends_while_held(cell: Cell, winner: str) -> Steps:
    yield from cell.send()
    cell.mq.lane(cell.name).pause()
    yield Wait.DRAIN
    assert cell.job.options(dedup=cell.name).enqueue("rival").duplicate
    yield from cell.run("second")
    cell.mq.lane(cell.name).resume()
    yield Wait.DRAIN
    assert cell.ran == [winner]


probe("dedup", lane=OWN, dedup=OWN)(lambda cell: two_sends_while_held(cell, "first"))
probe("replace", lane=OWN, dedup=lambda cell: Dedup(cell.name, replace=True))(
    lambda cell: two_sends_while_held(cell, "second")
)


@probe("debounce", debounce=lambda cell: (cell.name, HOUR))
def runs_the_newest_after_a_pause(cell: Cell) -> Steps:
    yield from cell.run()
    yield from cell.run("second")
    assert cell.ran == []
    yield Wait.LATER
    assert cell.ran == ["second"]


@probe("throttle", throttle=lambda cell: (cell.name, HOUR))
@probe("own_id", own_id=lambda cell: f"{cell.name}\u3000\u200c")  # a space and a joiner of other scripts
@probe("id", id=lambda cell: mint())
def absorbs_a_send_after_its_end(cell: Cell) -> Steps:
    yield from cell.run()
    yield from cell.run("second")
    assert cell.ran == ["first"]
    (job,) = cell.seen
    assert (job.id, job.own_id) == (cell.sent.get("id", job.id), cell.sent.get("own_id"))


@probe(MOVE, own_id=OWN, replace=True)
def cancels_the_job_that_has_its_own_id(cell: Cell) -> Steps:
    old = cell.job.options(own_id=cell.name).after(HOUR).enqueue("old")
    yield from cell.run()
    assert (cell.ran, old.state()) == (["first"], State.DEAD)


@probe("max_attempts", fails, max_attempts=1)
def dies_of_its_first_failure(cell: Cell) -> Steps:
    yield from cell.run()
    (job,) = cell.seen
    assert cell.mq.handle(job.id, queue=job.queue).state() is State.DEAD


@probe("result_ttl", result_ttl=DAY)
def keeps_its_result(cell: Cell) -> Steps:
    yield from cell.run()
    (job,) = cell.seen
    assert round(cell.stage.raw.execute("TTL", keys(job.queue).subkey(job.id, "result")) / HOUR) == 24


@probe("keep_info", keep_info=True)
def keeps_its_arguments(cell: Cell) -> Steps:
    yield from cell.run()
    (job,) = cell.seen
    info = cell.mq.handle(job.id, queue=job.queue).info()
    assert info.state is State.COMPLETED
    assert "first" in repr((info.args, info.kwargs))


@probe("process", process=True)
def runs_in_a_job_process(cell: Cell) -> Steps:
    yield from cell.run()
    assert [(tag, pid == os.getpid()) for tag, pid in cell.runs] == [("first", False)]


@probe("resuming", lambda cell, job: (job.step("once", note, "step"), job.sleep("nap", HOUR), note("woke")))
def goes_on_after_its_sleep(cell: Cell) -> Steps:
    yield from cell.run()
    yield Wait.LATER
    assert cell.ran == ["first", "step", "first", "woke"]


@probe("on_success", on_success=LISTENER)
@probe("on_failure", fails, on_failure=LISTENER, max_attempts=1)
@probe("on_dead", fails, on_dead=LISTENER, max_attempts=1)
def calls_back(cell: Cell) -> Steps:
    yield from cell.run()
    (job,) = cell.seen
    assert [record["id"] for record in cell.heard] == [job.id]


@probe(KILLED, on_dead=LISTENER, lane=OWN)
def calls_back_after_a_death_outside_a_run(cell: Cell) -> Steps:
    yield from cell.send()
    cell.mq.lane(cell.name).pause()
    yield Wait.DRAIN
    (job,) = cell.mq.inspect.jobs(cell.mq.default_queue, lane=cell.name)
    cell.mq.run(kill(job.queue, job.id))
    yield Wait.DRAIN
    assert [record["name"] for record in cell.heard] == [cell.name]


@probe("a callback's options", on_success=lambda cell: cell.listener.options(meta={"for": cell.name}))
def passes_options_to_its_callback(cell: Cell) -> Steps:
    yield from cell.run()
    assert [record["own meta"] for record in cell.heard] == [{"for": cell.name}]


def survives_a_taken_id(cell: Cell, other_state: str) -> Steps:
    """The job runs under another id, or a parent that already exists dies with the reason."""
    if cell.way.mode.startswith("eager"):  # which has no other processes
        return
    proxy = cell.stage.proxy
    proxy.take_next_id(cell.name, other_state)
    for wait in cell.send():  # a way may run a first job, from which it makes the one under test
        yield wait
        proxy.take_next_id(cell.name, other_state)
    yield Wait.DRAIN
    taken = proxy.taken[cell.name][-1]
    if cell.name in PARENT_EXISTS:
        info = getattr(cell.outcome, "job", cell.outcome).info()
        assert (info.state, cell.ran) == (State.DEAD, [])
        assert re.search(f"child {taken}.*: another job took its id", info.error)
    else:
        assert cell.ran == ["first"]
        assert cell.seen[0].id != taken


for _state in OTHER_STATES:
    _check = partial(survives_a_taken_id, other_state=_state)
    PROBES.append(Probe(f"id taken by a {_state} job", _check, {}, lambda cell, job: job, needs_proxy=True))


# Running the table


@pytest.fixture(autouse=True)
def environment(server: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WAYS_FOLDER", str(tmp_path))
    monkeypatch.setenv("ECHOMQ_URL", server.url)
    monkeypatch.setattr("sys.path", [*sys.path])  # `echomq send` adds the current folder


def django_app(queue_names: list[str], **options: Any) -> EchoMQ:
    """Set Django up, which lasts as long as the process."""
    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": Path(os.environ["WAYS_FOLDER"], "db")}
    import_module("django.conf").settings.configure(
        INSTALLED_APPS=["echomq.django"],
        DATABASES={"default": database},
        TASKS={"default": {"BACKEND": "echomq.django.Backend", "QUEUES": queue_names, "OPTIONS": options}},
    )
    import_module("django").setup()
    with import_module("django.db").connection.schema_editor() as editor:
        editor.create_model(import_module("echomq.django.models").OutboxRow)
    return import_module("echomq.django").mq


@contextmanager
def stage_for(mode: str, server: Server, queue: str, probe: Probe) -> Iterator[Any]:
    """An app with all that the ways need, and what runs its jobs and moves its clock."""
    with ExitStack() as stack:
        proxy = stack.enter_context(CollidingProxy(server)) if probe.needs_proxy else None
        url, app = (proxy or server).url, probe.app
        mode, _, with_batches = mode.partition(" with ")
        queue += with_batches
        other, own = f"{queue}-other", f"{queue}-steps" if with_batches else queue
        mq, stranger = (
            stack.enter_context(EchoMQ(url, default_queue=queue, queues=[queue, other], **app)) for _ in "12"
        )
        if mode.startswith("django"):
            mq = django_app([queue, other], url=url, default_queue=queue, outbox="outbox" in mode, **app)
        stage = SimpleNamespace(mq=mq, stranger=stranger, other=other, step=mq.job(name="step", queue=own)(step))
        stage.raw, stage.proxy = stack.enter_context(server.client()), proxy
        TARGETS[mq] = "support.ways:IN_JOB_PROCESS"
        if mode == "worker":
            engine = sa.create_engine("sqlite://", poolclass=sa.StaticPool, connect_args={"check_same_thread": False})
            stack.callback(engine.dispose)
            stage.outbox, stage.sessions = Outbox(mq, engine), sessionmaker(engine)
            stage.outbox.create_tables()
        if mode.startswith(("worker", "django")):
            stage.drain = lambda: burst(mq, concurrency=1)
            clock = Clock(SimpleNamespace(mq=mq, queues=queues))
            stage.advance, mq.ahead_ms = clock.advance, clock.ahead_ms
        else:
            stack.enter_context(mq.eager() if mode == "eager" else mq.testing(url))
            stage.drain = lambda: mq.drain_blocking(concurrency=1)
            stage.advance = (lambda hours: None) if mode == "eager" else mq.clock.advance
        yield stage


def steps_of(probe: Probe, way: Way, stage: Any) -> Steps:
    """Check one cell: the option's effect, or else what the way's list says."""
    cell = probe.cell(way, stage)
    match next((each.verdict for each in way.without if {probe.option, probe.name} & {*each.options}), None):
        case None:
            yield from probe.check(cell)
        case Verdict.REFUSED:
            before = set(stage.raw.execute("KEYS", "*"))
            with pytest.raises(InvalidInputError):
                next(cell.send(), None)
            assert set(stage.raw.execute("KEYS", "*")) <= before
            assert cell.ran == []
        case Verdict.DIES:
            yield from cell.run()
            info = cell.outcome.info()
            assert (info.state, cell.ran) == (State.DEAD, [])
            assert repr(cell.name) in info.error
        case Verdict.FAILS:
            cell.does = lambda cell, job: cell.seen.append(job) or probe.does(cell, job)
            yield from cell.run()
            assert "are not supported" in cell.mq.handle(cell.seen[0].id, queue=cell.seen[0].queue).info().error
        case Verdict.ASIDE:
            cell.does = lambda cell, job: None
            yield from cell.run()
            assert cell.ran == ["first"]


def failures_in_step(cells: dict[str, Steps], stage: Any) -> Iterator[str]:
    """Take all cells to their end. Time passes only when every one of them waits for that."""
    waits = dict.fromkeys(cells, Wait.DRAIN)
    served = Wait.DRAIN
    while True:
        for name in [name for name, wait in waits.items() if wait is served]:
            try:
                waits[name] = next(cells[name])
            except StopIteration:
                del waits[name]
            except Exception, pytest.fail.Exception:  # noqa: BLE001
                del waits[name]
                yield f"In the way {name!r}: {traceback.format_exc()}"
        if not waits:
            return
        served = Wait.DRAIN if Wait.DRAIN in waits.values() else Wait.LATER
        if served is Wait.LATER:
            stage.advance(hours=2)
        stage.drain()


@pytest.mark.slow
@pytest.mark.parametrize("probe", PROBES, ids=attrgetter("name"))
def test_option_takes_effect_with_every_send_method(probe: Probe, server: Server, queue: str) -> None:
    failures: list[str] = []
    for mode in dict.fromkeys(way.mode for way in WAYS if not way.needs_django):
        with stage_for(mode, server, queue, probe) as stage:
            cells = {way.name: steps_of(probe, way, stage) for way in WAYS if way.mode == mode}
            failures += failures_in_step(cells, stage)
    if failures:
        pytest.fail("\n".join(failures), pytrace=False)


def failures_in_django(way_name: str, socket_path: str, number: int) -> list[str]:
    """Check one cell of a Django row. This needs a process of its own."""
    probe, way = PROBES[number], next(each for each in WAYS if each.name == way_name)
    server = SimpleNamespace(
        url=os.environ["ECHOMQ_URL"], client=partial(RawClient, socket_path), socket_path=socket_path
    )
    with (
        TemporaryDirectory() as os.environ["WAYS_FOLDER"],
        stage_for(way.mode, server, f"q{number}", probe) as stage,
    ):
        return list(failures_in_step({f"{way.name}, {probe.name}": steps_of(probe, way, stage)}, stage))


def check_row_in_django(way_name: str, socket_path: str) -> None:
    for module in ("django.db.models", "django.urls", "django.test"):  # once, and not in every fork
        import_module(module)
    failures: list[str] = []
    for number in range(len(PROBES)):
        with multiprocessing.get_context("fork").Pool(1) as fork:
            failures += fork.apply(failures_in_django, (way_name, socket_path, number))
    sys.exit("\n".join(failures) or None)


@pytest.mark.slow
@pytest.mark.deadline(180)
@pytest.mark.parametrize(
    "way_name",
    # Jobs are held by the same code as tasks.
    [pytest.param(way.name, marks=() if way.is_task else pytest.mark.release) for way in WAYS if way.needs_django],
)
def test_every_option_takes_effect_in_django(way_name: str, server: Server) -> None:
    program = f"import test_table; test_table.check_row_in_django({way_name!r}, {server.socket_path!r})"
    path = os.pathsep.join([str(Path(__file__).parent), *sys.path])
    subprocess.run([sys.executable, "-c", program], env=os.environ | {"PYTHONPATH": path}, check=True)


def test_every_send_option_is_covered_by_a_probe(server: Server, queue: str) -> None:
    probed = set[str]()
    for each in PROBES:
        with stage_for("eager", server, queue, each) as stage:
            options = each.cell(WAYS[0], stage).with_options().send_options
        probed |= {row.name for row in OPTIONS if getattr(options, row.name) != getattr(NO_OPTIONS, row.name)}
    assert probed == {row.name for row in OPTIONS}


def test_options_excluded_for_a_send_method_exist_in_the_table() -> None:
    listed = {option for way in WAYS for each in way.without for option in each.options}
    assert listed <= {each.name for each in PROBES}
    assert len({way.name for way in WAYS}) == len(WAYS)


WAY_OF = {
    "TimedJob.enqueue": "enqueue",
    "Bound.enqueue": "testing",
    "App.enqueue_many": "enqueue_many",
    "Flow.enqueue": "flow parent",
    "Group.enqueue": "group",
    "Job.send_again": "send again",
    "JobSchedule.register": "schedule",
    "JobSchedule.run_now": "run_now",
    "Schedule.run_now": "run_now",
    "JobSchedule.backfill": "backfill",
    "Schedule.backfill": "backfill",
    "Outbox.add": "outbox",
}
ONLY_LOOK = {"App.find", "App.handle", "TimedJob.handle"}


def test_every_public_method_that_creates_a_job_is_covered_by_the_table() -> None:
    public = [each for name in echomq.__all__ if inspect.isclass(each := getattr(echomq, name))]
    found = {
        method.__qualname__  # with the class that defines it, so an inherited method counts once
        for kind in (*public, Outbox)
        for name, method in inspect.getmembers(kind, inspect.isfunction)
        if not name.startswith("_") and not (name.startswith("a") and hasattr(kind, name[1:]))
        if re.search(r"\b(Job|FlowJobs)\[|^Registered$", str(method.__annotations__.get("return")))
    }
    assert found == WAY_OF.keys() | ONLY_LOOK
    assert set(WAY_OF.values()) <= {way.name for way in WAYS}
