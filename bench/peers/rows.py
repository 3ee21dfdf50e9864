"""What is measured: each row, who is in it, and which of its figures are shown."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial

import killing
import measures
from contestant import Contestant


@dataclass(frozen=True)
class Library:
    """`name` is what the tables say. EchoMQ has no `packages`: it is a tree, with those `beside` it."""

    name: str
    adapter: str
    packages: tuple[str, ...] = ()
    native: bool = False
    beside: tuple[str, ...] = ()
    python: str | None = None
    """The program that makes its environment, if it has no build for the Python of the others."""


DJANGO = ("Django", "psycopg[binary]")
HEAVY = ("Django", "httpx", "pandas", "pydantic", "SQLAlchemy")
REAL = ("pydantic", "psycopg[binary]")

LIBRARIES = {
    "ours6": Library("EchoMQ", "ours", native=True),
    "ours": Library("EchoMQ", "ours"),
    "ours_sync": Library("EchoMQ", "ours_sync", native=True),
    "ours_django": Library("EchoMQ", "in_django.ours", beside=DJANGO),
    "celery_django": Library("Celery", "in_django.celery", ("celery[redis]", "hiredis", *DJANGO)),
    "database": Library("the database backend", "in_django.database", ("django-tasks-db", *DJANGO)),
    "vtasks": Library("django-vtasks", "in_django.vtasks", ("django-vtasks[valkey]", "uvloop", *DJANGO)),
    "ours_heavy": Library("EchoMQ", "heavy.ours", beside=HEAVY),
    "celery_heavy": Library("Celery", "heavy.celery", ("celery[redis]", "hiredis", *HEAVY)),
    "dramatiq_heavy": Library("Dramatiq", "heavy.dramatiq", ("dramatiq[redis]", "hiredis", *HEAVY)),
    "ours_real": Library("EchoMQ", "realistic.ours", beside=REAL),
    "celery_real": Library("Celery", "realistic.celery", ("celery[redis]", "hiredis", *REAL)),
    "dramatiq_real": Library("Dramatiq", "realistic.dramatiq", ("dramatiq[redis]", "hiredis", *REAL)),
    "cauli_real": Library("cauli", "realistic.cauli", ("cauli", "cauli-worker", *REAL), python="python3.14"),
    "ours_steps": Library("EchoMQ", "steps.ours"),
    "dbos": Library("DBOS", "steps.dbos", ("dbos",)),
    "blitzq": Library("blitzq", "blitzq", ("blitzq", "uvloop", "hiredis")),
    "cauli": Library("cauli", "cauli", ("cauli", "cauli-worker"), python="python3.14"),
    "chasquimq": Library("ChasquiMQ", "chasquimq", ("chasquimq", "uvloop")),
    "ardiq": Library("ardiq", "ardiq", ("ardiq", "uvloop")),
    "tarsk": Library("tarsk", "tarsk", ("tarsk-redis",)),
    "dramatiq": Library("Dramatiq", "dramatiq", ("dramatiq[redis]", "hiredis")),
    "celery": Library("Celery", "celery", ("celery[redis]", "hiredis")),
    "taskiq": Library("taskiq", "taskiq", ("taskiq", "taskiq-redis", "hiredis", "uvloop")),
    "huey": Library("huey", "huey", ("huey", "redis", "hiredis")),
}


@dataclass(frozen=True)
class Line:
    """One figure of a row, written with so many significant `digits` and its `unit`. `more` is better, or less is."""

    title: str
    figure: str
    unit: str = ""
    more: bool = True
    digits: int = 2


@dataclass(frozen=True)
class Row:
    """`jobs` says who takes part, and with how many jobs: enough for a second or more. `rounds` is the default."""

    measure: Callable[[Contestant, int], measures.Figures]
    jobs: Mapping[str, int]
    lines: tuple[Line, ...]
    rounds: int = 3


def rate(title: str) -> tuple[Line, ...]:
    return (Line(title, "rate", "/s"),)


def feature(name: str, title: str, jobs: int = 20_000, key: str = "ours", concurrency: int = 100) -> tuple[str, Row]:
    """By scripts, since the native module leaves several of the features to them."""
    measure = partial(measures.feature, name=name, concurrency=concurrency)
    return f"with-{name}", Row(measure, {key: jobs}, (Line(title, "worker_us", " µs", more=False),))


MANY = 7
"""Rounds for the rows that are looked at first."""

REALISTIC = {
    "spread": Row(
        partial(measures.due, concurrency=0, step=0.01),
        dict.fromkeys(("ours_real", "celery_real", "dramatiq_real", "cauli_real"), 500),
        (
            Line("a job due every 10 ms, as shipped: 99th percentile late", "p99", " ms", more=False),
            Line("the same: median late", "p50", " ms", more=False),
            Line("of these, started before their time", "early", more=False, digits=3),
        ),
        MANY,
    ),
    "realistic": Row(
        measures.realistic,
        {"ours_real": 10_000, "celery_real": 2_000, "dramatiq_real": 4_000, "cauli_real": 10_000},
        (
            Line("a pydantic model of 1 kB written to PostgreSQL, as shipped", "later_rate", "/s"),
            Line("the same: the worker's processor time a job", "worker_us", " µs", more=False),
        ),
        MANY,
    ),
}

KILLED = {
    name: Row(
        partial(killing.delayed_jobs, kill=kill),
        dict.fromkeys(("ours_real", "celery_real", "dramatiq_real"), 200),
        (Line(title, "on_time", "%", digits=3),),
        rounds,
    )
    for name, kill, title, rounds in (
        ("one-killed", True, "After one of two workers is killed", 15),
        ("none-killed", False, "With both workers running", 3),
    )
}
"""These rows have a table of their own in README.md, which a run of only these rows writes too."""

DISTANT = {
    "far": Row(
        partial(measures.everyday, round_trip_ms=1),
        {"ours": 25_000, "blitzq": 6_000, "chasquimq": 11_000, "cauli": 25_000},
        rate("1 ms away: empty async job, as shipped"),
        MANY,
    ),
    "far-ten": Row(
        partial(measures.everyday, round_trip_ms=1, wait_ms=5, concurrency=10),
        {"ours": 1_800, "blitzq": 1_200, "chasquimq": 1_200, "cauli": 1_200},
        rate("1 ms away: async job of 5 ms, ten at once each"),
        MANY,
    ),
    "far-wait": Row(
        partial(measures.everyday, round_trip_ms=1, wait_ms=5),
        {"ours": 1_800, "blitzq": 5_000, "chasquimq": 8_000, "cauli": 15_000, "dramatiq": 2_000},
        rate("1 ms away: async job of 5 ms, as shipped"),
        MANY,
    ),
    "far-auto": Row(
        partial(measures.everyday, round_trip_ms=1, wait_ms=5, auto=True),
        {"ours": 20_000, "blitzq": 5_000, "chasquimq": 8_000, "cauli": 15_000, "dramatiq": 2_000},
        (Line("1 ms away: async job of 5 ms, EchoMQ with `auto`", "later_rate", "/s"),),
        MANY,
    ),
}

WAITING = {
    "far-hundred": Row(
        partial(measures.everyday, round_trip_ms=1, wait_ms=5, concurrency=100),
        {"ours": 15_000, "blitzq": 5_000, "chasquimq": 8_000, "cauli": 10_000},
        rate("1 ms away: async job of 5 ms, 100 at once each"),
    ),
    "far-slow": Row(
        partial(measures.everyday, round_trip_ms=1, wait_ms=100),
        {"ours": 300, "blitzq": 2_500, "cauli": 6_000},
        rate("1 ms away: async job of 100 ms, as shipped"),
    ),
    "far-slow-auto": Row(
        partial(measures.everyday, round_trip_ms=1, wait_ms=100, auto=True),
        {"ours": 10_000, "blitzq": 4_000, "cauli": 10_000},
        (
            Line("1 ms away: async job of 100 ms, EchoMQ with `auto`", "later_rate", "/s"),
            Line("the same over all 10,000 jobs, while `auto` grows too", "rate", "/s"),
        ),
    ),
    "service": Row(
        partial(measures.service, places=30, wait_ms=50),
        {"ours": 2_400, "blitzq": 2_400},
        (
            Line("a service that takes 30 calls at once, EchoMQ with `auto`: its capacity used", "capacity", " %"),
            Line("the same: jobs running at once (fewer is better)", "at_once", more=False),
        ),
    ),
}

LANES = {
    name: Row(
        partial(measures.feature, name=name, concurrency=10, round_trip_ms=1),
        {"ours": jobs},
        rate(f"1 ms away: tuned job, {title}"),
    )
    for name, jobs, title in (
        ("one-ordered", 800, "in one ordered lane"),
        ("many-ordered", 12_000, "in 300 ordered lanes"),
        ("beside", 20_000, "beside a lane with a limit"),
    )
}

EVERYDAY = {
    "everyday": Row(
        measures.everyday,
        {"ours": 35_000, "blitzq": 10_000, "chasquimq": 12_000, "cauli": 35_000, "taskiq": 1_500},
        rate("loopback: empty async job, as shipped"),
        MANY,
    ),
    "everyday-ten": Row(
        partial(measures.everyday, concurrency=10),
        {"ours": 25_000, "cauli": 15_000},
        rate("loopback: empty async job, ten at once each"),
        MANY,
    ),
    "everyday-native": Row(
        measures.everyday,
        {"ours6": 35_000, "cauli": 35_000},
        rate("loopback: empty async job, with the native module"),
        MANY,
    ),
    "plain": Row(
        partial(measures.everyday, kind="plain"),
        {"ours": 30_000, "blitzq": 5_000, "cauli": 30_000, "dramatiq": 3_000, "celery": 1_200},
        rate("loopback: empty plain function, as shipped"),
        MANY,
    ),
    "plain-native": Row(
        partial(measures.everyday, kind="plain"),
        {"ours6": 30_000, "cauli": 30_000},
        rate("loopback: empty plain function, with the native module"),
        MANY,
    ),
    "plain-ten": Row(
        partial(measures.everyday, kind="plain", concurrency=10),
        {"ours": 30_000, "cauli": 20_000},
        rate("loopback: empty plain function, ten at once each"),
        MANY,
    ),
    "launch": Row(
        measures.launch,
        {"ours": 1, "blitzq": 1, "cauli": 1, "dramatiq": 1, "celery": 1},
        (Line("from a worker's launch to its first job", "ms", " ms", more=False),),
    ),
}

QUEUES = {
    f"queues-{queues}": Row(
        partial(measures.everyday, kind="plain", queues=queues),
        {"ours": 30_000, "cauli": 30_000, "dramatiq": 3_000},
        rate(f"backlogs in {number} queues"),
        MANY,
    )
    for queues, number in ((3, "three"), (10, "ten"), (30, "thirty"))
} | {
    "mixed": Row(
        partial(measures.everyday, kind="mixed"),
        {"ours": 20_000, "cauli": 30_000, "dramatiq": 3_000},
        rate("one queue, in which every 200th job blocks for 20 ms"),
        MANY,
    ),
    "queues-singly": Row(
        partial(measures.everyday, kind="plain", concurrency=1), {"ours": 2_500}, rate("one job at a time"), MANY
    ),
}
"""These rows have a table of their own, which begins with the rows `plain` and `plain-native`."""

DJANGO_JOBS = {
    "django-send": Row(
        measures.django_sends,
        {"ours_django": 20_000},
        (Line("Django job, sent outside a block: processor time", "sender_us", " µs", more=False),),
        MANY,
    ),
    "django-job": Row(
        measures.django_jobs,
        {"ours_django": 20_000},
        (
            Line("loopback: empty async Django job, as shipped", "rate", "/s"),
            Line("the same: the worker's processor time", "worker_us", " µs", more=False),
        ),
        MANY,
    ),
} | {
    name: Row(
        partial(measures.django_bulk, outbox=outbox),
        {"ours_django": 50_000},
        (
            Line(f"10,000 jobs in a block{title}: processor time a job", "sender_us", " µs", more=False),
            Line("the same, as a multiple of that outside a block", "cost_ratio", more=False),
            Line("the same multiple by the clock", "time_ratio", more=False),
        ),
        MANY,
    )
    for name, outbox, title in (("django-bulk", False, ""), ("django-outbox", True, ", with outbox"))
}

IN_DJANGO = {
    "django": Row(
        measures.in_django,
        {"ours_django": 8_000, "vtasks": 5_000, "celery_django": 1_000, "database": 400},
        rate("loopback: empty Django task, as shipped"),
        MANY,
    ),
    "django-async": Row(
        partial(measures.in_django, task="ameasure"),
        {"ours_django": 8_000, "vtasks": 2_500},
        rate("loopback: empty async Django task, as shipped"),
        MANY,
    ),
} | DJANGO_JOBS

RUNNING_COSTS = {
    name: Row(
        partial(measures.heavy, processes=8, flags=flags),
        dict.fromkeys(keys, 50),
        (
            Line(f"large app, {title}: memory", "pss_mb", " MB", more=False),
            Line(f"large app, {title}: processor time to start", "start_s", " s", more=False),
        ),
    )
    for name, flags, title, keys in (
        ("preload", "--preload", "`--pool 8 --preload`", ("ours_heavy", "celery_heavy", "dramatiq_heavy")),
        ("pool", "", "`--pool 8`", ("ours_heavy",)),
    )
} | {
    "idle": Row(
        measures.idle,
        {"ours": 60, "celery": 60, "dramatiq": 60},  # seconds
        (
            Line("an idle worker: commands a day", "commands", more=False),
            Line("an idle worker: written to the append-only file a day", "written_mb", " MB", more=False),
        ),
        rounds=1,
    ),
}

RESUMING = {
    name: Row(
        partial(measures.steps, kind=kind),
        {"ours_steps": 600, "dbos": 80},
        (Line(f"processor time a recorded step, {title}, synced", "both_us", " µs", more=False),),
    )
    for name, kind, title in (("step", "plain", "plain function"), ("astep", "async", "async"))
}

FEATURES = dict(
    [
        feature("nothing", "nothing", 40_000),
        feature("log", "a log line for each job"),
        feature("ten", "concurrency 10", concurrency=10),
        feature("native", "the native module", 40_000, key="ours6"),
        feature("result", "a kept result"),
        feature("timeout", "a timeout"),
        feature("dataclass", "a dataclass as its argument"),
        feature("middleware", "a middleware with `before` and `after`"),
        feature("around", "a middleware with `around`"),
        feature("depends", "`Depends`"),
        feature("keep_info", "`keep_info` and a result", 15_000),
        feature("events", "`events=True`", 10_000),
        feature("lanes", "100 lanes", 10_000),
        feature("priority", "10 priorities", 10_000),
        feature("dedup", "a deduplication key", 10_000),
        feature("delay", "a delay"),
        feature("plain", "a plain function"),
        feature("process", "`process=True`", 4_000),
    ]
)

TUNED = {
    "drain": Row(
        partial(measures.drain, concurrency=100),
        {"ours6": 60_000, "blitzq": 18_000},
        rate("tuned job, one worker, 100 at a time"),
    ),
    "scripts": Row(
        partial(measures.drain, concurrency=100),
        {"ours": 40_000, "blitzq": 18_000},
        rate("the same by scripts, without the native module"),
    ),
    "drain1": Row(
        partial(measures.drain, concurrency=1), {"ours6": 6_000, "tarsk": 3_500}, rate("one worker, one job at a time")
    ),
    "threads": Row(
        partial(measures.drain, concurrency=16),
        {"ours_sync": 20_000, "dramatiq": 3_000, "huey": 2_500},
        rate("one worker, plain functions in 16 threads"),
    ),
    "callers": Row(
        partial(measures.sends, way="callers"),
        {"ours6": 50_000, "ardiq": 20_000},
        rate("one sender, 100 callers that await"),
    ),
    "bulk": Row(
        partial(measures.sends, way="bulk"), {"ours6": 100_000, "ardiq": 40_000}, rate("one sender, 1,000 jobs a call")
    ),
    "blocking": Row(
        partial(measures.sends, way="one_by_one"),
        {"ours_sync": 20_000, "tarsk": 15_000},
        rate("one sender, one blocking call after another"),
    ),
    "start": Row(
        measures.start,
        {"ours6": 200, "tarsk": 200},
        (Line("from send to start, idle worker, median", "median", " ms", more=False),),
    ),
    "due": Row(
        partial(measures.due, concurrency=100),
        {"ours6": 20_000, "blitzq": 20_000},
        (Line("20,000 jobs due at one instant, 99th percentile late", "p99", " ms", more=False),),
    ),
    "memory": Row(
        measures.memory,
        {"ours6": 5_000, "blitzq": 5_000},
        (
            Line("bytes a pending job with 100 bytes of arguments", "bytes_embedded", more=False, digits=3),
            Line("the same with the server's defaults", "bytes", more=False, digits=3),
        ),
        rounds=1,
    ),
    "backlog": Row(
        measures.backlog,
        {"ours6": 1_000_000},
        (
            Line("sender's rate at 1,000,000 waiting against 10,000", "sends"),
            Line("worker's rate at 1,000,000 waiting against 10,000", "drain"),
            Line("what a worker has grown by after these million jobs", "grown_mb", " MB", more=False),
        ),
    ),
}

ROWS = REALISTIC | DISTANT | WAITING | EVERYDAY | QUEUES | IN_DJANGO | RUNNING_COSTS | RESUMING | LANES | TUNED
ROWS |= FEATURES | KILLED
MANUAL_ROWS = (*REALISTIC, "far-wait", "far-auto", "far-slow", "far-slow-auto", "plain", "plain-ten", "launch", "idle")
"""The rows of docs/performance.md: those of README.md, and every row in which Celery, Dramatiq or cauli is ahead."""
QUEUE_ROWS = ("plain", "plain-native", *QUEUES)
GROUPS = {
    "features": tuple(FEATURES),
    "queues": QUEUE_ROWS,
    "manual": (*MANUAL_ROWS, *QUEUE_ROWS, *DISTANT),
    "killed": tuple(KILLED),
    "django-jobs": tuple(DJANGO_JOBS),
}
"""Names for several rows at once."""
