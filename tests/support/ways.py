"""The ways to send a job, and the options that have no meaning in each: the rows of `tests/app/ways/test_table.py`.

A new way is one more entry of `WAYS`. It is then tried with every option.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from enum import Enum, auto
from functools import cached_property
from importlib import import_module
from inspect import isgenerator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from echomq import (
    Dedup,
    Discard,
    EchoMQ,
    Every,
    Hours,
    JobContext,
    chain,
    chord,
    current_job,
    current_jobs,
    flow,
    group,
)
from echomq.app.client.send_options import BY_KEYWORD
from echomq.protocol.verbs import flows
from support.deaths import kill

METHODS = ("after", "at", "debounce", "throttle")
"""The options that are methods of a job. Their value here is the tuple of their arguments."""
OF_A_SEND = {*METHODS, *BY_KEYWORD}
USING = {"after": "run_after", "at": "run_after", "priority": "priority", "queue": "queue_name"}
"""The options that a Django task's send accepts, with Django's names for them. The others go into `@task`."""


class Wait(Enum):
    """What a cell yields. An option's cells share a queue, so they also share each drain and clock change."""

    DRAIN = auto()
    LATER = auto()
    """Two hours pass, and then a drain."""


Steps = Iterator[Wait]


def note(tag: Any) -> bool:
    """Record a run in a file, which also works from a job process. Return False if the run is only a rehearsal."""
    runs = Path(os.environ["WAYS_FOLDER"], current_jobs()[0].name)
    if (rehearsal := runs.with_suffix(".rehearsal")).exists():
        if rehearsal.read_text() == "dies":
            raise Discard("rehearsed")
        return False
    with runs.open("a") as file:
        print(json.dumps([tag if isinstance(tag, str) else tag["args"][0], os.getpid()]), file=file)
    return True


def note_and_yield(tag: Any) -> Iterator[bool]:
    yield note(tag)


def note_each(tag: list[Any]) -> list[bool]:
    return [note(each) for each in tag]


def step(tag: str, *, fails: bool = False) -> None:
    """A helper job that runs before, after or beside the job under test."""
    if fails:
        raise RuntimeError(tag)


@dataclass
class Cell:
    """One way with one option. `job` is under test; its argument is a tag, or a record if it is a callback."""

    way: Way
    stage: Any
    given: Mapping[str, Any]
    """The options. A value that is a function is called with the cell."""
    in_definition: bool
    """Whether to pass the options to `@mq.job`, even if a send accepts them too."""
    does: Callable[[Cell, JobContext], object]
    """Called in each run of the job. `seen` has what it returned."""
    seen: list[Any] = field(default_factory=list)
    heard: list[Any] = field(default_factory=list)
    """What `listener` was called with."""
    declared: list[Every] = field(default_factory=list)
    followers: list[Any] = field(default_factory=list)
    """Calls to send right after the job. A way that sends in bulk includes them in the same send."""

    def __post_init__(self) -> None:
        self.mq: EchoMQ = self.stage.mq
        self.name, self.other = self.way.name, self.stage.other
        self.file = Path(os.environ["WAYS_FOLDER"], self.name)
        values = {word: value(self) if callable(value) else value for word, value in self.given.items()}
        is_sent = values.keys() <= OF_A_SEND and not self.in_definition
        if self.way.is_task:
            is_sent = is_sent and values.keys() <= USING.keys()
        self.sent, self.defined = (values, {}) if is_sent else ({}, values)

    def _run(self, tag: Any, job: JobContext | None = None) -> None:
        if note(tag):
            self.seen.append(self.does(self, job or current_job()))

    def _run_each(self, tag: list[Any]) -> None:
        for each, job in zip(tag, current_jobs(), strict=True):
            self._run(each, job)

    def define(self, **more: Any) -> Any:
        options = {"name": self.name} | self.way.defines | self.defined | more
        if self.way.is_task:
            return define_task(self, options)
        if self.way.is_batch:
            return self.mq.batch(**{"queue": self.mq.own_default_queue} | options)(lambda tag: self._run_each(tag))
        return self.mq.job(**options)(self._function)

    @cached_property
    def _function(self) -> Callable[[Any], object]:
        def yields(tag: Any) -> Iterator[str]:
            yield "before"
            self._run(tag)
            yield "after"

        return yields if self.way.yields else lambda tag: self._run(tag)

    @cached_property
    def job(self) -> Any:
        return self.define()

    @cached_property
    def listener(self) -> Any:
        def listen(record: Any) -> None:
            self.heard.append(record | {"own meta": dict(current_job().meta)})

        return self.mq.job(name=f"listener of {self.name}", queue=self.stage.step.defaults.queue)(listen)

    def take_followers(self) -> list[Any]:
        taken, self.followers = self.followers, []
        return taken

    def with_options(self, job: Any = None) -> Any:
        job = job or self.job
        if keywords := {word: value for word, value in self.sent.items() if word not in METHODS}:
            job = job.options(**keywords)
        for method in self.sent.keys() & METHODS:
            job = getattr(job, method)(*self.sent[method])
        return job

    def send(self, tag: str = "first") -> Steps:
        """Send the job in this cell's way. It runs in the next drain, unless an option delays it."""
        self.outcome = self.way.send(self, tag)
        if isgenerator(self.outcome):
            yield from self.outcome

    def run(self, tag: str = "first") -> Steps:
        yield from self.send(tag)
        yield Wait.DRAIN

    @property
    def runs(self) -> list[tuple[str, int]]:
        """The tag and the process of each run."""
        return [tuple(json.loads(line)) for line in self.file.read_text().splitlines()] if self.file.exists() else []

    @property
    def ran(self) -> list[str]:
        return [tag for tag, _ in self.runs]


# The cells that have no meaning


class Verdict(Enum):
    """What happens when an option does not apply to a way of sending."""

    REFUSED = auto()
    """Using the option raises an error, and nothing is sent."""
    FAILS = auto()
    """The feature is used inside the job under test, and makes its attempt fail."""
    DIES = auto()
    """The option is used inside a running job, and that job dies as a result."""
    ASIDE = auto()
    """The way ignores the option by design, and the job runs at once."""
    UNWRITTEN = auto()
    """The way has no means of passing the option."""


@dataclass(frozen=True)
class NoMeaning:
    """Options that do not apply to a way of sending, named by their probes or columns."""

    verdict: Verdict
    options: tuple[str, ...]
    reason: str


MOVE = "own_id with replace"
TIMES, NEWEST, IDS = ("after", "at"), ("debounce", "replace", MOVE), ("own_id", "id", MOVE)
KEYS = ("dedup", "throttle", *NEWEST)
KILLED = "on_dead outside a worker"

AWAITED = NoMeaning(Verdict.REFUSED, KEYS + IDS, "the job that waits for it would wait for a stranger")
GATHERED = NoMeaning(Verdict.DIES, KEYS + IDS, AWAITED.reason)
FANNED_OUT = NoMeaning(Verdict.REFUSED, KEYS + IDS, "its step is shared, and results are ordered by id")
LAST = NoMeaning(Verdict.REFUSED, NEWEST, "it would put new arguments above old children")
STORED = NoMeaning(Verdict.REFUSED, NEWEST, "rows are sent in any order, so none is the newest")
REPEATED = NoMeaning(Verdict.REFUSED, IDS, "it fires many times")
TIMED = NoMeaning(Verdict.REFUSED, (*TIMES, "debounce", "throttle"), "a schedule has its own times")
CALLBACK = (
    REPEATED,
    NoMeaning(Verdict.REFUSED, ("lane_by",), "its only argument is a record"),
    NoMeaning(Verdict.ASIDE, ("queue in @mq.job",), "that queue may have no worker"),
)
DECLARED = (NoMeaning(Verdict.UNWRITTEN, TIMED.options, "these are methods, and Every takes keywords"), REPEATED)
REMOTE = NoMeaning(
    Verdict.UNWRITTEN,
    tuple(f"{each} in @mq.job" for each in ("priority", "expires", "meta", KILLED)),
    "the sender applies these, and does not have the definition",
)
TYPED = NoMeaning(Verdict.UNWRITTEN, ("a callback's options",), "a flag takes only the name of a job")
COPIED = NoMeaning(Verdict.ASIDE, (*TIMES, *KEYS, *IDS, "expires"), "a copy is a new job that is to run now")
BACKFILLED = (
    NoMeaning(Verdict.ASIDE, ("dedup", "replace", "expires"), "each past slot is to run, however old"),
    NoMeaning(Verdict.ASIDE, ("priority", "lane_ordered"), "it has a lane to itself, or gives way to all in its lane"),
)
RETRIED = NoMeaning(Verdict.ASIDE, (*TIMES, *NEWEST, "throttle", "expires"), "a retry by hand is to run now")
EAGER = NoMeaning(
    Verdict.ASIDE,
    (*TIMES, *NEWEST, "dedup", "priority", "lane_limit", "lane_rate", "lane_ordered", "during", "expires", KILLED),
    "a job runs when it is sent, so none ever waits",
)
TASK = NoMeaning(Verdict.UNWRITTEN, KEYS + IDS, "Django has no word for these, and they belong to a single send")
UNORDERED = NoMeaning(Verdict.REFUSED, ("lane_ordered", "order"), "the next transaction could overtake the send")
MANY = NoMeaning(Verdict.FAILS, ("resuming",), "one call is for many jobs")
NO_SERVER = NoMeaning(Verdict.ASIDE, ("process", "result_ttl", "keep_info"), "all is in the test's own process")


# The ways


@dataclass(frozen=True)
class Way:
    """A way to send a job. `send` takes a cell and a tag, and may yield as a probe does."""

    name: str
    send: Callable[[Cell, str], Any]
    without: tuple[NoMeaning, ...] = ()
    """The options that don't apply. The first entry that names an option wins."""
    mode: str = "worker"
    defines: dict[str, Any] = field(default_factory=dict)
    """The options that this way needs in `@mq.job`."""
    yields: bool = False
    """Whether the job under test is a generator."""

    @property
    def is_batch(self) -> bool:
        return "size" in self.defines

    @property
    def needs_django(self) -> bool:
        return self.mode.startswith("django")

    @property
    def is_task(self) -> bool:
        return self.send is django_task


def enqueue(cell: Cell, what: Any) -> Any:
    return what.enqueue()


def aenqueue(cell: Cell, what: Any) -> Any:
    return cell.mq.wait_for(what.aenqueue())


def enqueue_many(cell: Cell, what: Any) -> Any:
    return cell.mq.enqueue_many([cell.stage.step.s("beside"), what, *cell.take_followers()])


def aenqueue_many(cell: Cell, what: Any) -> Any:
    return cell.mq.wait_for(cell.mq.aenqueue_many([cell.stage.step.s("beside"), what, *cell.take_followers()]))


def outbox(cell: Cell, what: Any) -> Any:
    with cell.stage.sessions.begin() as session:
        job, *_ = [cell.stage.outbox.add(session, each) for each in (what, *cell.take_followers())]
    return job


def gather(cell: Cell, what: Any) -> Any:
    calls = [what, cell.stage.step.s("beside"), *cell.take_followers()]

    def gathers() -> None:
        current_job().gather("all", calls)

    return cell.mq.job(name=f"gathers {len(cell.mq.jobs)}")(gathers).enqueue()


def within(shape: Callable[[Any, Any], Any], by: Callable[[Cell, Any], Any] = enqueue) -> Callable[[Cell, str], Any]:
    """Return a sender for `shape`, a function of the call under test (`it`) and a helper call (`x`)."""
    return lambda cell, tag: by(cell, shape(cell.with_options().s(tag), cell.stage.step.s(tag)))


def across(shape: Callable[[Any, Any], Any]) -> Callable[[Cell, str], Any]:
    """Like `within`, but with the helper calls in another queue."""
    return lambda cell, tag: shape(
        cell.with_options().s(tag), cell.stage.step.options(queue=cell.other).s(tag)
    ).enqueue()


def alone(it: Any, x: Any) -> Any:
    return it


def child(it: Any, x: Any) -> Any:
    return flow(x, [it])


def parent(it: Any, x: Any) -> Any:
    return flow(it, [x])


def heavy(x: Any) -> Any:
    """A call whose flow has to be uploaded in parts."""
    return x.job.s("x" * flows._BYTES_PER_CALL)


def callback(option: str) -> Callable[[Cell, str], Any]:
    def send(cell: Cell, tag: str) -> None:
        followed = cell.stage.step.options(max_attempts=1, **{option: cell.with_options()})
        followed.enqueue(tag, fails=option != "on_success")

    return send


def callback_of_a_definition(cell: Cell, tag: str) -> None:
    cell.mq.job(name=f"{tag} before {cell.name}", on_success=cell.with_options())(step).enqueue(tag)


def callback_of_a_killed_job(cell: Cell, tag: str) -> None:
    job = cell.stage.step.options(on_dead=cell.with_options()).enqueue(tag)
    cell.mq.run(kill(job.queue, job.id))


def once_now(cell: Cell, tag: str) -> dict[str, Any]:
    return {"hours": 1, "first_in": 0, "max_runs": 1, "name": f"{tag} of {cell.name}"}


def callback_of_a_schedule(cell: Cell, tag: str) -> None:
    every = Every(**once_now(cell, tag), args=[tag], on_success=cell.with_options())
    cell.mq.job(name=f"{tag} before {cell.name}", schedule=every)(step)


def schedule(cell: Cell, tag: str) -> None:
    cell.with_options().every(**once_now(cell, tag)).register(tag)


def declared_schedule(cell: Cell, tag: str) -> None:
    cell.declared.append(Every(**once_now(cell, tag), args=[tag], **cell.sent))
    cell.job = cell.define(schedule=cell.declared)


def run_now(cell: Cell, tag: str) -> None:
    monthly = cell.with_options().every(days=30, first_in=30 * 86_400, name=cell.name)
    monthly.register(tag)
    monthly.run_now()


def backfill(cell: Cell, tag: str) -> None:
    yearly = cell.with_options().cron("@yearly", tz="UTC", paused=True, name=f"{tag} of {cell.name}")
    yearly.register(tag)
    yearly.backfill(datetime(2025, 1, 1, tzinfo=UTC), datetime(2025, 1, 2, tzinfo=UTC))


def remote(cell: Cell, tag: str) -> None:
    repeated = {word: value for word, value in cell.defined.items() if word.startswith("lane") or word == "queue"}
    cell.with_options(cell.stage.stranger.remote(cell.job.name, **repeated)).enqueue(tag=tag)


def flags(word: str, value: Any) -> list[str]:
    if isinstance(value, Dedup):
        return ["--dedup", value.key, *["--replace"] * value.replace]
    if value is True:
        return [f"--{word}"]
    if isinstance(value, Hours):
        return ["--during", repr(value).split()[1]]
    if isinstance(value, dict):
        value = tuple(f"{name}={each}" for name, each in value.items())
    values = value if isinstance(value, tuple) else (getattr(value, "name", value),)
    return ["--" + word.replace("_", "-"), *map(str, values)]


def command(cell: Cell, tag: str) -> None:
    from echomq.cli import program  # imported late, since job processes don't need it

    TERMINAL.mq = cell.mq
    words = [each for word, value in cell.sent.items() for each in flags(word, value)]
    try:
        program.run(["send", f"{__name__}:TERMINAL.mq", cell.job.name, tag, *words])
    except SystemExit as end:
        code = end.code
    assert not code, words


def rehearsed(how: str, then: Callable[[Any], object]) -> Callable[[Cell, str], Steps]:
    """Let a job finish without recording its run, then act on it from an app without its code, as an operator might."""

    def send(cell: Cell, tag: str) -> Steps:
        job = cell.with_options().enqueue(tag)
        if job.duplicate:
            return
        (rehearsal := cell.file.with_suffix(".rehearsal")).write_text(how)
        yield Wait.LATER
        yield Wait.LATER  # for a callback that has a delay
        rehearsal.unlink()
        cell.heard.clear()
        assert then(cell.stage.stranger.handle(job.id, queue=job.queue))

    return send


def define_task(cell: Cell, options: dict[str, Any]) -> Any:
    """Define the job under test with `@task`, which names it after its function."""
    task = import_module("django.tasks").task
    function = cell._function
    function.__module__, function.__qualname__ = options.pop("name").split(".")
    cell.task = task(queue_name=options.pop("queue", cell.other.removesuffix("-other")), **options)(function)
    return cell.mq.jobs[cell.name]


def django_task(cell: Cell, tag: str) -> None:
    assert cell.job.name == cell.task.module_path
    using = {USING[word]: value[0] if word in TIMES else value for word, value in cell.sent.items()}
    if "after" in cell.sent:
        using["run_after"] = timedelta(seconds=using["run_after"])
    with import_module("django.db.transaction").atomic():
        cell.task.using(**using).enqueue(tag)


def in_a_block(cell: Cell, what: Any) -> Any:
    with import_module("django.db.transaction").atomic():
        return what.enqueue()


def batch(name: str, send: Callable[[Cell, str], Any], *without: NoMeaning, mode: str = "worker") -> Way:
    """Return a way for a batch function. It gets its own stage, since a batch queue must have no other jobs."""
    return Way(name, send, (*without, MANY), f"{mode} with batches", {"size": 4})


WAYS = (
    Way("enqueue", lambda cell, tag: cell.with_options().enqueue(tag)),
    Way("aenqueue", lambda cell, tag: cell.mq.wait_for(cell.with_options().aenqueue(tag))),
    Way("enqueue_many", within(alone, enqueue_many)),
    Way("group", within(lambda it, x: group(x, it))),
    Way("chain of one", within(lambda it, x: chain(it))),
    Way("chain first", within(lambda it, x: chain(it, x)), (AWAITED,)),
    Way("chain middle", within(lambda it, x: chain(x, it, x)), (AWAITED,)),
    Way("chain last", within(lambda it, x: chain(x, x, it)), (LAST,)),
    Way("chain fan-out", within(lambda it, x: chain(x, group(x, it))), (FANNED_OUT,)),
    Way("chord header", within(lambda it, x: chord([x, it], x)), (AWAITED,)),
    Way("chord body", within(lambda it, x: chord([x, x], it)), (LAST,)),
    Way("empty chord", within(lambda it, x: chord([], it)), (LAST,)),
    Way("flow child", within(child), (AWAITED,)),
    Way("flow parent", within(parent), (LAST,)),
    Way("flow parent, awaited", within(parent, aenqueue), (LAST,)),
    Way("large flow child", within(lambda it, x: flow(x, [heavy(x), it])), (AWAITED,)),
    Way("large flow parent", within(lambda it, x: flow(it, [heavy(x), x])), (LAST,)),
    Way("child across queues", across(child), (AWAITED,)),
    Way("parent across queues", across(parent), (LAST,)),
    Way("child later in a chain", within(lambda it, x: chain(x, child(it, x))), (AWAITED,)),
    Way("parent later in a chain", within(lambda it, x: chain(x, parent(it, x))), (LAST,)),
    Way("child in enqueue_many", within(child, enqueue_many), (AWAITED,)),
    Way("parent in enqueue_many", within(parent, enqueue_many), (LAST,)),
    Way("parent in aenqueue_many", within(parent, aenqueue_many), (LAST,)),
    Way("outbox", within(alone, outbox), (STORED,)),
    Way("child in the outbox", within(child, outbox), (AWAITED,)),
    Way("parent in the outbox", within(parent, outbox), (LAST,)),
    Way("gather", within(alone, gather), (GATHERED,)),
    Way("child in a gather", within(child, gather), (AWAITED,)),
    Way("parent in a gather", within(parent, gather), (LAST, GATHERED)),
    Way("on_success", callback("on_success"), CALLBACK),
    Way("on_failure", callback("on_failure"), CALLBACK),
    Way("on_dead", callback("on_dead"), CALLBACK),
    Way("callback of a definition", callback_of_a_definition, CALLBACK),
    Way("callback of a killed job", callback_of_a_killed_job, CALLBACK),
    Way("callback of a schedule", callback_of_a_schedule, CALLBACK),
    Way("schedule", schedule, (TIMED, REPEATED)),
    Way("declared schedule", declared_schedule, DECLARED),
    Way("run_now", run_now, (TIMED, REPEATED)),
    Way("backfill", backfill, (TIMED, REPEATED, *BACKFILLED)),
    Way("remote", remote, (REMOTE,)),
    Way("echomq send", command, (TYPED,)),
    Way("send again", rehearsed("completes", lambda job: job.send_again()), (COPIED,), defines={"keep_info": True}),
    Way("retry", rehearsed("dies", lambda job: job.retry()), (RETRIED,)),
    Way("stream", within(alone), yields=True),
    Way("stream as a child", within(child), (AWAITED,), yields=True),
    Way("stream in eager mode", within(alone), (EAGER, NO_SERVER), mode="eager", yields=True),
    batch("item", within(alone)),
    batch("item as a child", within(child), AWAITED),
    batch("item as a parent", within(parent), LAST),
    batch("item in the outbox", within(alone, outbox), STORED),
    batch("item from echomq send", command, TYPED),
    batch("item in eager mode", within(alone), EAGER, NO_SERVER, mode="eager"),
    Way("shop.task", django_task, (TASK, UNORDERED), mode="django"),
    Way("shop.task_in_the_outbox", django_task, (TASK,), mode="django outbox"),
    Way("atomic block", within(alone, in_a_block), (UNORDERED,), mode="django"),
    Way("parent in Django's outbox", within(parent, in_a_block), (LAST,), mode="django outbox"),
    Way("testing", within(alone), mode="testing"),
    Way("eager", within(alone), (EAGER, NO_SERVER), mode="eager"),
    Way("child in eager mode", within(child), (AWAITED, EAGER, NO_SERVER), mode="eager"),
    Way("parent in eager mode", within(parent), (LAST, EAGER, NO_SERVER), mode="eager"),
    Way("callback in eager mode", callback("on_success"), (*CALLBACK, EAGER, NO_SERVER), mode="eager"),
)

JOINS_LATER = re.compile(
    r"parent|later in a chain|chain (middle|last|fan-out)|chord body|^on_|callback|schedule|backfill|retry|send again"
)
"""The ways whose job joins its lane after the send returns, or has a lower priority, so later sends may overtake it."""

PARENT_EXISTS = {"large flow child", "child across queues", "item as a child", "gather", "parent in a gather"}
"""The ways whose job is added after its parent, which therefore dies if the job's id is taken just then."""

TERMINAL = SimpleNamespace(mq=None)
"""Where `echomq send` finds the app."""

IN_JOB_PROCESS = EchoMQ()
"""The app that a job process loads."""
for _way in WAYS:
    if _way.is_batch:
        IN_JOB_PROCESS.batch(name=_way.name, queue="items", process=True, **_way.defines)(note_each)
    else:
        IN_JOB_PROCESS.job(name=_way.name, process=True)(note_and_yield if _way.yields else note)
