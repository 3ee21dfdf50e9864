"""The async methods of jobs, queues, searches and schedules have the effects of the blocking ones."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any

import pytest

from echomq import EchoMQ, Signal, State, chain, current_job, jobs
from support.apps import burst

PAID = Signal("paid", int)
NEW_YEARS = [datetime(year, 1, 1, tzinfo=UTC) for year in (2100, 2101)]


class Scene:
    """Jobs in several states, a flow, a paused queue and a schedule. The search `mails` matches three of the jobs."""

    def __init__(self, mq: EchoMQ) -> None:
        def run(label: str) -> None:
            if label.startswith("dead"):
                raise ValueError(label)
            if label == "waiting":
                current_job().receive(PAID, timeout=3_600)

        mail = mq.job(name="mail", max_attempts=1)(run)
        other = mq.job(name="other", max_attempts=1, keep_info=True)(run)
        self.jobs = {"dead mail": mail.enqueue("dead mail")}
        self.jobs |= {label: other.enqueue(label) for label in ("dead", "completed", "waiting")}
        burst(mq)
        self.jobs["pending mail"] = mail.enqueue("pending mail")
        self.jobs["scheduled mail"] = mail.after(hours=1).enqueue("scheduled mail")
        self.jobs["scheduled"] = other.after(hours=1).enqueue("scheduled")
        flow = chain(other.s("child"), other.s("parent")).enqueue()
        self.jobs |= {"child": flow.children[0].job, "parent": flow.job}

        self.mq, self.mails = mq, mq.inspect.jobs(name="mail")
        self.queues = {"open queue": mq.queue(mq.default_queue), "paused queue": mq.queue(f"{mq.default_queue}-other")}
        self.queues["paused queue"].pause()
        self.yearly = other.cron("0 0 1 1 *", name="yearly", tz="UTC", start=NEW_YEARS[0])
        self.yearly.register("yearly")

    async def states(self) -> dict[str, str]:
        """Return the state of each job and queue, by its label. A job that is due counts as pending."""
        await self.mq.arun(jobs.promote(self.mq.default_queue))
        found: dict[str, str] = {label: await job.astate() for label, job in self.jobs.items()}
        for label, queue in self.queues.items():
            found[label] = "paused" if (await queue.ainfo()).paused else "open"
        return found


@pytest.fixture
def scene(mq: EchoMQ) -> Scene:
    return Scene(mq)


async def send_again(scene: Scene) -> object:
    copy = await scene.jobs["completed"].asend_again()
    info = await copy.ainfo()
    return info.name, list(info.args), info.state


async def waits(scene: Scene) -> object:
    return [(wait.name, wait.waits_for, wait.count) for wait in await scene.mq.inspect.awaits()]


async def flow(scene: Scene) -> object:
    return [(part.job.args[0], part.level) for part in await scene.mq.inspect.aflow(scene.jobs["child"])]


async def pages(scene: Scene) -> object:
    first = await scene.mails.apage(size=2)
    second = await scene.mails.apage(first.next, size=2)
    return [[job.args[0] for job in page.jobs] for page in (first, second)]


async def cancel(scene: Scene) -> object:
    count = await scene.mails.acancel("not wanted")
    return count, "not wanted" in (await scene.jobs["pending mail"].ainfo()).error


@dataclass(frozen=True)
class Case:
    """A call, what it returns, and the states that it changes. All other states must stay the same."""

    call: Callable[[Scene], Awaitable[Any]]
    returns: object
    changes: Mapping[str, str] = field(default_factory=dict)


CASES = {
    "Job.aretry": Case(lambda scene: scene.jobs["dead"].aretry(), True, {"dead": State.PENDING}),
    "Job.apromote": Case(lambda scene: scene.jobs["scheduled"].apromote(), True, {"scheduled": State.PENDING}),
    "Job.aremove": Case(lambda scene: scene.jobs["scheduled"].aremove(), True, {"scheduled": State.ABSENT}),
    "Job.asend_again": Case(send_again, ("other", ["completed"], State.PENDING)),
    "Queue.apause": Case(lambda scene: scene.queues["open queue"].apause(), None, {"open queue": "paused"}),
    "Queue.aresume": Case(lambda scene: scene.queues["paused queue"].aresume(), None, {"paused queue": "open"}),
    "Inspector.awaits": Case(waits, [("other", "signal:paid", 1)]),
    "Inspector.aflow": Case(flow, [("child", 0), ("parent", 1)]),
    "JobSearch.apage": Case(pages, [["pending mail", "scheduled mail"], ["dead mail"]]),
    "JobSearch.acount": Case(lambda scene: scene.mails.acount(), 3),
    "JobSearch.aretry": Case(lambda scene: scene.mails.aretry(), 1, {"dead mail": State.PENDING}),
    "JobSearch.apromote": Case(lambda scene: scene.mails.apromote(), 1, {"scheduled mail": State.PENDING}),
    "JobSearch.acancel": Case(cancel, (2, True), {"pending mail": State.DEAD, "scheduled mail": State.DEAD}),
    "JobSearch.aremove": Case(
        lambda scene: scene.mails.aremove(),
        3,
        {"dead mail": State.ABSENT, "pending mail": State.ABSENT, "scheduled mail": State.ABSENT},
    ),
    "JobSchedule.apreview": Case(lambda scene: scene.yearly.apreview(2), NEW_YEARS),
    "Schedule.apreview": Case(lambda scene: scene.mq.schedule("yearly").apreview(2), NEW_YEARS),
}


@pytest.mark.parametrize("method", CASES)
async def test_async_method_returns_its_result_and_changes_only_what_it_should(scene: Scene, method: str) -> None:
    case, before = CASES[method], await scene.states()

    returned = await case.call(scene)

    changes = {label: state for label, state in (await scene.states()).items() if state != before[label]}
    assert (returned, changes) == (case.returns, case.changes)
