"""How each figure is taken. Every function measures one contestant once, with so many jobs, on a server of its own."""

from __future__ import annotations

import json
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import nullcontext
from dataclasses import replace

from adapters.steps import STEPS
from contestant import Contestant
from environments import ROOT
from processes import proportional, resident, worked, worked_in_all
from relay import ping_ms, relayed
from server import Server
from worker import Worker, faults

sys.path.append(str(ROOT / "tests"))

from support.postgres import USER, Database, Postgres

WARM = 99_999_999
"""The number of the job that shows that a worker is up."""

Figures = dict[str, float]


def sends(contestant: Contestant, count: int, way: str) -> Figures:
    """Jobs a second that one program sends."""
    with contestant.server() as server:
        answer = contestant.send(server, way, count + 1)
        return {
            "rate": count / answer["seconds"],
            "sender_us": answer["worked"] / count * 1e6,
            "server_us": answer["server"] / count * 1e6,
        }


def drain(contestant: Contestant, count: int, concurrency: int, round_trip_ms: float = 0) -> Figures:
    """Jobs a second that one worker runs, from the start of the first function to that of the last.

    Its processor time and growth are those after the first twentieth. With `round_trip_ms`, the worker reaches the
    server through a relay that adds this time. `later_rate` is that of the second half of the jobs.
    """
    with (
        contestant.server() as server,
        relayed(server.port, round_trip_ms) if round_trip_ms else nullcontext(server.port) as port,
    ):
        sent = contestant.send(server, "fill", count)
        figures = {"fill_us": sent["worked"] / count * 1e6, "fill_server_us": sent["server"] / count * 1e6}
        if round_trip_ms:
            figures["ping_ms"] = ping_ms(port)
        with contestant.worker(port, concurrency) as worker:
            worker.reach(1 + count // 20)
            size = resident(worker.pid)
            theirs, its, began = worked(worker.pid), worked(server.pid), worker.count()
            worker.reach(count)
            done = max(1, worker.count() - began)
            figures["worker_us"] = (worked(worker.pid) - theirs) / done * 1e6
            figures["server_us"] = (worked(server.pid) - its) / done * 1e6
            time.sleep(0.2)  # for a job that is run once more
            figures |= {"grown_mb": (resident(worker.pid) - size) / 1e6, "results": server.expiring()}
            runs = worker.executions()
    times = sorted(each.at for each in runs)
    rates = {"rate": per_second(times), "later_rate": per_second(times[len(times) // 2 :])}
    return {**rates, **figures, **faults(runs, range(count))}


def per_second(times: Sequence[float]) -> float:
    return (len(times) - 1) / (times[-1] - times[0])


def with_everyday_job(contestant: Contestant, **variant: object) -> Contestant:
    """`adapters/everyday/__init__.py` reads the variant."""
    return replace(contestant, adapter=f"everyday.{contestant.adapter}", variant=json.dumps(variant))


def everyday(
    contestant: Contestant,
    count: int,
    kind: str = "async",
    *,
    concurrency: int = 0,
    wait_ms: float = 0,
    round_trip_ms: float = 0,
    auto: bool = False,
    queues: int = 1,
) -> Figures:
    """A drain of everyday jobs: `plain`, `mixed` or `async`. The defaults are empty jobs on loopback, as shipped."""
    contestant = with_everyday_job(contestant, kind=kind, wait_ms=wait_ms, auto=auto, queues=queues)
    figures = drain(contestant, count, concurrency, round_trip_ms)
    return figures | {"without a result": max(0, count - figures["results"])}


def service(contestant: Contestant, count: int, places: int, wait_ms: float) -> Figures:
    """Everyday jobs that use a service, which makes all but `places` of them wait. EchoMQ runs with `auto`.

    The share of the capacity that is used, and the jobs at once, are means over the third quarter of the jobs.
    """
    contestant = with_everyday_job(contestant, wait_ms=wait_ms, places=places, auto=True)
    with contestant.server() as server:
        contestant.send(server, "fill", count)
        with contestant.worker(server.port, 0) as worker:
            worker.reach(2 * count)
            records = worker.executions()
    starts = {record.number: record.at for record in records if record.number >= 0}
    ends = {-1 - record.number: record.at for record in records if record.number < 0}
    times = sorted(ends.values())[count // 2 : count * 3 // 4]
    busy_s = sum(max(min(end, times[-1]) - max(starts[number], times[0]), 0) for number, end in ends.items())
    return {
        "capacity": per_second(times) * wait_ms / 1_000 / places * 100,
        "at_once": busy_s / (times[-1] - times[0]),
        **faults(records, range(count)),
    }


def launch(contestant: Contestant, _count: int) -> Figures:
    """Milliseconds from the launch of the library's worker command to the start of a job that waits for it."""
    contestant = with_everyday_job(contestant, kind="plain")
    with contestant.server() as server, tempfile.NamedTemporaryFile(prefix="emqb-") as launched:
        contestant.send(server, "one_by_one", 1)
        with contestant.worker(server.port, 0, BENCH_LAUNCHED=launched.name) as worker:
            if not worker.reach(1):
                raise RuntimeError(f"the worker of {contestant.key} does not run a single job")
            return {"ms": (worker.executions()[0].at - float(launched.read().split()[0])) * 1_000}


def heavy(contestant: Contestant, count: int, processes: int, flags: str = "") -> Figures:
    """What a worker with large imports costs once each of its processes runs a job. `flags` are for EchoMQ's command.

    `start_s` is the processor time up to then. `pss_mb` is taken after a full garbage collection in each process, and
    `first_pss_mb` before it.
    """
    contestant = replace(contestant, variant=f"{processes} {flags}")
    with contestant.server() as server, tempfile.NamedTemporaryFile(prefix="emqb-") as launched:
        contestant.send(server, "one_by_one", count)
        with contestant.worker(server.port, 0, BENCH_LAUNCHED=launched.name) as worker:
            if not worker.reach(processes, patience=120):
                raise RuntimeError(f"the worker of {contestant.key} does not run {processes} jobs at once")
            start_s = worked_in_all(worker.pid) - float(launched.read().split()[1])
            figures = {"start_s": start_s, "first_pss_mb": proportional(worker.pid) / 1e6}
            worker.reach(2 * processes)
            return figures | {"pss_mb": proportional(worker.pid) / 1e6}


def idle(contestant: Contestant, seconds: int) -> Figures:
    """What an idle worker for the everyday job costs in a day, from so many seconds with an append-only file."""
    contestant = with_everyday_job(contestant, kind="plain")
    with contestant.server("--appendonly", "yes") as server, contestant.worker(server.port, 0) as worker:

        def totals() -> tuple[float, ...]:
            return time.monotonic(), server.commands(), server.appended(), worked(worker.pid), worked(server.pid)

        warm_up(contestant, server, worker)
        time.sleep(6)  # until the job's history has been written
        first = totals()
        time.sleep(seconds)
        took, commands, written, its, theirs = (end - start for start, end in zip(first, totals(), strict=True))
    days = took / 86_400
    return {
        "commands": (commands - 2) / days,  # two are the harness's
        "written_mb": written / days / 1e6,
        "worker_percent": its / took * 100,
        "server_percent": theirs / took * 100,
    }


def in_django(contestant: Contestant, count: int, task: str = "measure") -> Figures:
    """A drain of the tasks of a Django project, which has a PostgreSQL of its own."""
    with Postgres() as postgres:
        variant = json.dumps([task, postgres.create_database().django, {}])
        return drain(replace(contestant, variant=variant), count, 0)


def with_django_job(contestant: Contestant, database: Database, view: str, outbox: bool = False) -> Contestant:
    """`view` is a function of `adapters/in_django/ours_jobs.py`."""
    options = {"imports": ["adapters.in_django.jobs"], "outbox": outbox}
    return replace(contestant, adapter="in_django.ours_jobs", variant=json.dumps([view, database.django, options]))


def django_sends(contestant: Contestant, count: int) -> Figures:
    """Single sends of `echomq.django.mq`, outside any atomic block."""
    with Postgres() as postgres:
        return sends(with_django_job(contestant, postgres.create_database(), "singly"), count, "in_view")


def django_jobs(contestant: Contestant, count: int) -> Figures:
    """A drain of the async jobs of `echomq.django.mq`, which make no query."""
    with Postgres() as postgres:
        return drain(with_django_job(contestant, postgres.create_database(), "in_bulk"), count, 0)


def django_bulk(contestant: Contestant, count: int, outbox: bool = False) -> Figures:
    """`enqueue_many` in atomic blocks with their commits, and how many times as long it takes as outside a block.

    `cost_ratio` is that of the sender's processor times. `time_ratio` is by the clock, so it includes both servers.
    """
    with Postgres() as postgres:
        database = postgres.create_database()
        outside = sends(with_django_job(contestant, database, "in_bulk", outbox), count, "in_view")
        inside = sends(with_django_job(contestant, database, "in_blocks", outbox), count, "in_view")
        if outbox and database.sql("select 1 from echomq_outbox limit 1"):
            raise RuntimeError(f"{contestant.key} left rows in the outbox, so the time lacks their sends")
    return inside | {
        "outside_us": outside["sender_us"],
        "cost_ratio": inside["sender_us"] / outside["sender_us"],
        "time_ratio": outside["rate"] / inside["rate"],
    }


def realistic(contestant: Contestant, count: int) -> Figures:
    """A drain of jobs that each commit a row, to a PostgreSQL with its default settings."""
    with Postgres(settings=()) as postgres:
        database = postgres.create_database()
        database.sql("create table orders (number int, body jsonb)")
        address = f"host={postgres.folder} user={USER} dbname={database.name}"
        figures = drain(replace(contestant, variant=address), count, 0)
        ((rows,),) = database.sql("select count(distinct number) from orders")
    return figures | {"without a row": count - rows}


def steps(contestant: Contestant, count: int, kind: str) -> Figures:
    """Processor time a recorded step, of `plain` or `async` jobs, ten at a time. Both servers sync every write."""
    synced = ("--appendonly", "yes", "--appendfsync", "always")
    with contestant.server(*synced) as server, Postgres(settings=()) as postgres:
        contestant = replace(contestant, variant=f"{kind} {postgres.create_database().url}")
        with contestant.worker(server.port, 10) as worker:

            def after(jobs: int) -> tuple[float, ...]:
                if not worker.reach(jobs):
                    raise RuntimeError(f"the worker has stopped: {contestant.log} may say why")
                servers = worked(server.pid) + worked(postgres.pid)
                return worker.count() * STEPS, time.monotonic(), worked(worker.pid), servers

            first, last = after(count // 10), after(count)
    done, seconds, its, theirs = (end - start for start, end in zip(first, last, strict=True))
    costs = {"worker_us": its, "server_us": theirs, "both_us": its + theirs}
    return {"rate": done / seconds} | {name: cost / done * 1e6 for name, cost in costs.items()}


def feature(contestant: Contestant, count: int, name: str, concurrency: int, round_trip_ms: float = 0) -> Figures:
    """What EchoMQ's tuned job costs with one feature more: to send it in bulk, and to run it."""
    return drain(replace(contestant, adapter="features", variant=name), count, concurrency, round_trip_ms)


def start(contestant: Contestant, count: int, step: float = 0.02) -> Figures:
    """Milliseconds from just before a send to the start of the function, on a worker with nothing else to do."""
    with contestant.server() as server, contestant.worker(server.port, 100) as worker:
        warm_up(contestant, server, worker)
        sent = contestant.send(server, "paced", count, 0, time.time() + 2, step)["sent"]
        worker.reach(count + 1)
        runs = [each for each in worker.executions() if each.number != WARM]
    took = sorted((each.at - sent[each.number]) * 1_000 for each in runs if each.number)  # the first one connects
    return {"median": share(took, 0.5), "p99": share(took, 0.99), **faults(runs, range(count))}


def due(contestant: Contestant, count: int, concurrency: int, step: float = 0.0) -> Figures:
    """How late jobs start whose time has come, in milliseconds: all at one instant, or one every `step` seconds."""
    with contestant.server() as server, contestant.worker(server.port, concurrency) as worker:
        warm_up(contestant, server, worker)
        instant = float(int(time.time() + 6))
        way, times = ("spread", (instant, step)) if step else ("due", (instant,))
        if contestant.send(server, way, count, 0, *times)["ended"] > instant - 0.5:
            raise RuntimeError(f"{contestant.key} was still sending when the first jobs fell due")
        woken = slept(instant, count, step) if step else []
        worker.reach(count + 1)
        time.sleep(0.2)
        runs = [each for each in worker.executions() if each.number != WARM]
    late = sorted((each.at - instant - each.number * step) * 1_000 for each in runs)
    early = sum(each < -1 for each in late)  # the clocks that are compared tell milliseconds
    figures = {"p50": share(late, 0.5), "p99": share(late, 0.99), "early": early, **faults(runs, range(count))}
    return figures | ({"sleeper_p99": share(woken, 0.99)} if woken else {})


def slept(instant: float, count: int, step: float) -> list[float]:
    """How late a program wakes that only sleeps until each of these instants, in milliseconds."""
    late = []
    for number in range(count):
        time.sleep(max(0.0, instant + number * step - time.time()))
        late.append((time.time() - instant - number * step) * 1_000)
    return sorted(late)


def memory(contestant: Contestant, count: int) -> Figures:
    """Bytes of the server a pending job: as a server comes, and as the embedded one is started."""
    figures = {}
    for name, options in (("bytes", ()), ("bytes_embedded", ("--hash-max-listpack-value", "1024"))):
        with contestant.server(*options) as server:
            contestant.send(server, "fill", 10, count)
            before = server.used_memory()
            contestant.send(server, "fill", count)
            figures[name] = (server.used_memory() - before) / count
    return figures


def backlog(contestant: Contestant, count: int) -> Figures:
    """Rates with `count` jobs waiting as a share of those with a hundredth of it, and what a worker grows by.

    The drain's rates are those of one worker: in the first tenth of the jobs, and in the last fiftieth, during which a
    hundredth waits on average.
    """
    few, more = count // 100, count // 200
    with contestant.server() as server:
        contestant.send(server, "fill", few)
        least = contestant.send(server, "one_by_one", more, few)["seconds"]
        contestant.send(server, "fill", count - few - more, few + more)
        most = contestant.send(server, "one_by_one", more, count)["seconds"]
        with contestant.worker(server.port, 100) as worker:
            worker.reach(1_000)
            before = resident(worker.pid)
            worker.reach(count + more)
            grown = resident(worker.pid) - before
            runs = worker.executions()
    times = sorted(each.at for each in runs)
    first, last = count // 10, count // 50
    begins = first / (times[first + 1_000] - times[1_000])
    ends = last / (times[-1] - times[-1 - last])
    return {
        "sends": least / most,
        "drain": begins / ends,
        "grown_mb": grown / 1e6,
        **faults(runs, range(count + more)),
    }


def warm_up(contestant: Contestant, server: Server, worker: Worker) -> None:
    """Until the worker has run a job, and has had a moment to become idle."""
    contestant.send(server, "one_by_one", 1, WARM)
    if not worker.reach(1):
        raise RuntimeError(f"the worker of {contestant.key} does not run a single job")
    time.sleep(0.5)


def share(ordered: Sequence[float], part: float) -> float:
    """The value below which this part of them lies."""
    return ordered[min(len(ordered) - 1, int(len(ordered) * part))]
