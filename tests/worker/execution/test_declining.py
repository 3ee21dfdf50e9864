"""Two versions of an app side by side: a job that one worker cannot run waits for the worker that can."""

import asyncio
import json
import logging
import sys
from contextlib import AsyncExitStack, asynccontextmanager
from datetime import timedelta
from importlib import import_module
from pathlib import Path

import pytest

from echomq import EchoMQ, Fixed, State, Worker, chain, current_job, jobs, metrics, mint, previous
from echomq.app.inspect.overview import overview
from echomq.app.inspect.workers import workers as workers_of
from echomq.identity.id_format import unix_ms
from echomq.protocol.keys import keys
from echomq.protocol.verbs import workers
from echomq.protocol.verbs.declined import last_runnable
from echomq.protocol.verbs.for_tests import make_due
from echomq.runtime.consumer.recalls import Recalls
from echomq.worker.execution import declining
from support.apps import burst, id_is, state_is
from support.consumer_scene import until

HOUR_MS = 3_600_000


@pytest.fixture(autouse=True)
def only_a_recall_ends_the_delay(monkeypatch):
    monkeypatch.setattr(declining, "_DELAY_MS", HOUR_MS)
    monkeypatch.setattr(declining, "_SEARCH_S", 0)


class Reversing:
    name = "reversed"

    def encode(self, data):
        return data[::-1]

    decode = encode


@asynccontextmanager
async def serving(mq, **options):
    """Run a worker that lets a job die almost at once, unless another worker can run it."""
    worker = Worker(mq, **{"grace": 0, "unknown_patience": 0.001, "claim_ahead": False} | options)
    task = asyncio.create_task(worker.serve())
    try:
        # A consumer is idle only after its first heartbeat.
        await until(lambda: worker.consumers and all(consumer.idle for consumer in worker.consumers))
        yield worker
    finally:
        worker.stop()
        await task


class Deploy:
    """An old and a new version of an app. Both have the job `mail`."""

    def __init__(self, url, queue, *, codec=None, **options):
        self.old = EchoMQ(url, default_queue=queue, **options)
        self.new = EchoMQ(url, default_queue=queue, codec=codec, **options)
        self.url, self.queue, self.is_free = url, queue, asyncio.Event()
        self.mail = self.old.job(name="mail")(lambda: "sent")
        self.new.job(name="mail")(lambda: "sent")

        @self.new.job(name="block")
        async def block() -> None:
            await self.is_free.wait()

        self._block = block

    async def __aenter__(self):
        return self

    async def __aexit__(self, *_):
        await self.old.aclose()
        await self.new.aclose()

    @asynccontextmanager
    async def busy_new_worker(self):
        """Run a new worker whose only slot is taken until `is_free` is set."""
        async with serving(self.new, concurrency=1):
            await state_is(await self._block.aenqueue(), State.ACTIVE)
            yield

    async def declined(self, *sent):
        """Wait until each of these jobs has been declined at its latest claim."""

        async def is_declined(job):
            row = await self.old.arun(metrics.row(job.queue, job.id))
            assert row["state"] != b"dead", row["last_error"]
            return row.get("declined", b"").startswith(row["attempts"] + b" ")

        for job in sent:
            await until(lambda job=job: is_declined(job), f"{job.id} is declined")

    async def dies_when_due(self, job):
        async def is_dead():
            await self.old.arun(make_due(self.queue, 2 * HOUR_MS))
            return await job.astate() is State.DEAD

        await until(is_dead)


@pytest.fixture
def deploy(server, queue):
    return Deploy(server.url, queue)


def echo(page: int) -> int:
    return page


async def results(sent):
    return [await job.result(40) for job in sent]


@pytest.mark.table
@pytest.mark.parametrize(
    "options",
    [{}, {"lane": "api", "lane_limit": 1}, {"lane_by": "page"}, {"priority": 5}, {"lane": "api", "lane_rate": "30/1d"}],
    ids=str,
)
async def test_busy_worker_recalls_a_new_job_that_an_old_worker_has_declined(deploy, options, caplog):
    render = deploy.new.job(name="render", max_attempts=1, **options)(echo)
    async with deploy, deploy.busy_new_worker(), serving(deploy.old):
        sent = await deploy.new.aenqueue_many(render.s(page) for page in range(30))
        await deploy.declined(*sent)
        assert await (await deploy.mail.aenqueue()).result(40) == "sent"
        explanation = "a worker that cannot run render has left it to other workers"
        assert explanation in (await deploy.old.queue(deploy.queue).ainfo()).why
        assert explanation in (await sent[0].ainfo()).why
        deploy.is_free.set()
        assert await results(sent) == list(range(30))
    (line,) = (message for message in caplog.messages if "JOB" in message)
    assert "unknown job 'render'" in line
    assert line.endswith("such jobs are left to another live worker")


@pytest.mark.table
@pytest.mark.parametrize("place", ["few queues", "many queues", pytest.param("cluster", marks=pytest.mark.slow)])
async def test_recall_works_with_several_queues_and_on_a_cluster(server, queue, place, request):
    url = request.getfixturevalue("cluster").url if place == "cluster" else server.url
    deploy = Deploy(url, queue, queues=[f"{queue}-{n}" for n in range(1 if place == "few queues" else 12)])
    render = deploy.new.job(name="render")(echo)
    async with deploy, deploy.busy_new_worker(), serving(deploy.old):
        sent = await deploy.new.aenqueue_many(render.s(page) for page in range(5))
        await deploy.declined(*sent)
        deploy.is_free.set()
        assert await results(sent) == list(range(5))


async def test_ordered_lane_keeps_its_order_beside_an_old_worker(deploy):
    pages = []

    @deploy.new.job(name="render", lane="book", lane_ordered=True)
    async def render(page: int) -> None:
        pages.append(page)

    async with deploy, deploy.busy_new_worker(), serving(deploy.old):
        sent = await deploy.new.aenqueue_many(render.s(page) for page in range(10))
        await deploy.declined(sent[0])
        assert "cannot run render" in (await deploy.old.queue(deploy.queue).ainfo()).why
        deploy.is_free.set()
        await results(sent)
    assert pages == list(range(10))


async def test_new_batch_function_gets_its_declined_jobs(server, queue):
    deploy = Deploy(server.url, queue, queues=[f"{queue}-batch"])

    @deploy.new.batch(name="embed", queue=f"{queue}-batch", size=4, wait=0)
    async def embed(pages: list[int]) -> list[int]:
        await deploy.is_free.wait()
        return pages

    async with deploy, serving(deploy.new), serving(deploy.old):
        sent = await deploy.new.aenqueue_many(embed.s(page) for page in range(40))
        await deploy.declined(sent[-1])
        deploy.is_free.set()
        assert await results(sent) == list(range(40))


async def test_job_that_resumes_keeps_its_steps_and_its_sleep_beside_an_old_worker(deploy):
    steps = []

    @deploy.new.job(name="render")
    async def render() -> None:
        await current_job().astep("first", steps.append, "first")
        await current_job().asleep("nap", 3_600)

    async with deploy, deploy.busy_new_worker(), serving(deploy.old):
        job = await render.aenqueue()
        await deploy.declined(job)
        deploy.is_free.set()
        await until(lambda: steps)
        await state_is(job, State.SCHEDULED)
        assert "cannot run" not in (await job.ainfo()).why
        await deploy.old.arun(make_due(deploy.queue, HOUR_MS))
        await job.result(40)
    assert steps == ["first"]


@pytest.mark.table
@pytest.mark.parametrize("change", ["argument", "codec", "child's result"])
async def test_changed_job_waits_for_the_worker_with_other_code(server, queue, change):
    deploy = Deploy(server.url, queue, codec=Reversing() if change == "codec" else None)

    @deploy.old.job(name="render")
    def old_render(page: int) -> str:
        return "old"

    @deploy.new.job(name="render")
    def render(page: int | str) -> str:
        return "new"

    async with deploy, deploy.busy_new_worker(), serving(deploy.old):
        if change == "child's result":
            job = (await chain(deploy.mail.s(), old_render.s(previous())).aenqueue()).job
        else:
            job = await render.aenqueue(1 if change == "codec" else "cover")
        await deploy.declined(job)
        deploy.is_free.set()
        assert await job.result(40) == "new"


async def test_bad_arguments_die_if_all_workers_have_the_same_code(deploy):
    deploy.old.job(name="render")(echo)
    async with deploy, serving(deploy.old), serving(deploy.old):
        await deploy.old.arun(jobs.enqueue(deploy.queue, job_id := mint(), '{"v":1,"job":"render","args":["x"]}'))
        await id_is(deploy.old, deploy.queue, job_id, State.DEAD)


async def test_worker_that_lacks_the_name_does_not_keep_a_job_with_bad_arguments_alive(deploy):
    render = deploy.new.job(name="render")(echo)
    async with deploy, serving(deploy.new), serving(deploy.old):
        await deploy.old.arun(jobs.enqueue(deploy.queue, job_id := mint(), '{"v":1,"job":"render","args":["x"]}'))
        await deploy.dies_when_due(render.handle(job_id))
        assert "does not fit" in (await render.handle(job_id).ainfo()).error


@pytest.mark.table
@pytest.mark.parametrize("difference", ["another job", "too many names", "similar path"])
async def test_job_that_every_version_has_declined_dies_and_its_ordered_lane_goes_on(deploy, difference, monkeypatch):
    name = "tasks.render"
    if difference == "another job":
        deploy.old.job(name=name)(echo), deploy.new.job(name=name)(echo)
    elif difference == "too many names":
        monkeypatch.setattr("echomq.runtime.heartbeat._MAX_NAMES", 0)
    else:
        deploy.old.job(name=f"old.{name}")(echo), deploy.new.job(name=f"new.{name}")(echo)
    lane = {"lane": "book", "lane_ordered": True}
    sender = EchoMQ(deploy.url, default_queue=deploy.queue)
    async with deploy, sender, serving(deploy.new), serving(deploy.old):
        bad, good = await sender.remote(name, **lane).aenqueue("x"), await sender.remote("mail", **lane).aenqueue()
        await deploy.dies_when_due(bad)
        assert await good.result(40) == "sent"


async def heartbeat_lists(deploy, name):
    async def is_listed():
        return any(name in worker.jobs for worker in await deploy.old.arun(workers_of([deploy.queue])))

    await until(is_listed)


@pytest.mark.table
@pytest.mark.parametrize("old_signature", ["other", "same"])
async def test_job_that_both_workers_import_after_their_start_waits_only_for_another_version(deploy, old_signature):
    def render(page: int | str) -> str:
        return "new"

    deploy.old.job(name="block")(deploy._block.function)  # both start with the same jobs
    async with deploy, deploy.busy_new_worker(), serving(deploy.old):
        deploy.new.job(name="unrelated")(lambda: None)
        deploy.new.job(name="render")(render)
        deploy.old.job(name="render")(echo if old_signature == "other" else render)
        await heartbeat_lists(deploy, "unrelated")
        argument = '"cover"' if old_signature == "other" else "[]"
        payload = f'{{"v":1,"job":"render","args":[{argument}],"result_ttl_ms":60000}}'
        await deploy.old.arun(jobs.enqueue(deploy.queue, job_id := mint(), payload))
        job = deploy.new.handle(job_id)
        if old_signature == "same":
            await deploy.dies_when_due(job)
        else:
            await left_to_another_worker(deploy, job_id)
            deploy.is_free.set()
            await until(lambda: has_completed(deploy, 2))


async def left_to_another_worker(deploy, job_id):
    await until(lambda: deploy.old.arun(last_runnable(deploy.queue, job_id)))


async def has_completed(deploy, count):
    return (await deploy.old.arun(metrics.counts(deploy.queue))).completed == count


async def test_job_that_is_named_by_another_import_path_waits_for_the_busy_worker(deploy):
    render = deploy.new.job(echo)
    other_name = ".".join((*Path(__file__).with_suffix("").parts[-5:], "echo"))
    assert render.name != other_name
    async with deploy, deploy.busy_new_worker(), serving(deploy.old):
        job = await deploy.old.remote(other_name).aenqueue(7)
        await left_to_another_worker(deploy, job.id)
        deploy.is_free.set()
        assert await job.result(40) == 7


async def test_small_tenant_does_not_wait_for_the_declined_backlog_of_a_large_one(deploy):
    shops = []

    @deploy.new.job(name="sync", lane_by="shop")
    async def sync(shop: str) -> None:
        shops.append(shop)

    async with deploy, deploy.busy_new_worker():
        async with serving(deploy.old):
            await deploy.declined(*await deploy.new.aenqueue_many(sync.s("large") for _ in range(10)))
            await deploy.declined(await sync.aenqueue("small"))
        deploy.is_free.set()
        await until(lambda: len(shops) == 11)
    assert shops.index("small") <= 1


async def test_declined_jobs_stay_scheduled_and_count_as_waiting_since_they_were_due(deploy):
    render = deploy.new.job(name="render")(echo)
    async with deploy, deploy.busy_new_worker(), serving(deploy.old):
        sent = await deploy.new.aenqueue_many(render.s(page) for page in range(5))
        await deploy.declined(*sent)
        summary = await deploy.old.arun(overview(deploy.queue))
        assert {await job.astate() for job in sent} == {State.SCHEDULED}
    assert (summary.pending, summary.claimable, summary.waiting, summary.demand) == (0, 0, 5, 5 + 1)
    assert (summary.oldest, summary.oldest_age_ms) == (sent[0].id, summary.seen.now_ms - unix_ms(sent[0].id))


async def test_reschedule_postpones_a_declined_jobs_expiry_from_its_own_due_time(deploy):
    render = deploy.new.job(name="render")(echo)
    async with deploy, deploy.busy_new_worker(), serving(deploy.old):
        job = await render.options(expires=600).aenqueue(1)
        await deploy.declined(job)
        sent = await deploy.old.arun(metrics.row(job.queue, job.id))
        # The sender reads the clock for the expiry just before it mints the id, which gives the due time.
        allowed_ms = json.loads(sent["payload"])["expires_ms"] - unix_ms(job.id)
        assert await job.areschedule(timedelta(minutes=30))
        row = await deploy.old.arun(metrics.row(job.queue, job.id))
        assert "cannot run" not in (await job.ainfo()).why
    assert json.loads(row["payload"])["expires_ms"] - int(row["due_ms"]) == allowed_ms == pytest.approx(600_000, 0.1)


@pytest.mark.parametrize("max_jobs", [1, 3])
def test_declined_jobs_do_not_count_towards_max_jobs(deploy, max_jobs):
    render = deploy.new.job(name="render")(echo)
    with deploy.old, deploy.new:
        deploy.old.run(workers.beat(deploy.queue, "new", '{"jobs": ["render"]}'))
        deploy.new.enqueue_many(render.s(page) for page in range(8))
        mails = [deploy.mail.enqueue() for _ in range(max_jobs + 1)]
        worker = Worker(deploy.old, max_jobs=max_jobs, burst=True)
        asyncio.run(worker.serve())
        assert [job.state() for job in mails] == [State.COMPLETED] * max_jobs + [State.PENDING]
    assert "max_jobs" in worker.worn


async def test_declined_job_dies_once_no_worker_can_run_it(deploy):
    render = deploy.new.job(name="render")(echo)
    async with deploy, AsyncExitStack() as old_worker:
        async with deploy.busy_new_worker():
            await old_worker.enter_async_context(serving(deploy.old))
            job = await render.aenqueue(1)
            await deploy.declined(job)
        await deploy.dies_when_due(job)
        assert "unknown job 'render'" in (await job.ainfo()).error


async def test_claims_beside_a_capable_worker_do_not_count_towards_the_limit(deploy):
    render = deploy.new.job(name="render")(echo)
    async with deploy, serving(deploy.old, unknown_patience=3_600):
        await deploy.old.arun(workers.beat(deploy.queue, "new", '{"jobs": ["render"], "signatures": "0123456789ab"}'))
        job = await render.after(seconds=3_600).aenqueue(1)
        deploy.old.connection().execute("HSET", keys(job.queue).job(job.id), "attempts", 5_000)
        await deploy.old.arun(make_due(deploy.queue, HOUR_MS))
        await deploy.declined(job)
        await deploy.old.arun(workers.unregister(deploy.queue, "new"))

        async def is_left_to_no_worker():
            await deploy.old.arun(make_due(deploy.queue, 2 * HOUR_MS))
            await deploy.declined(job)
            token, _, runnable_at, _ = (await deploy.old.arun(metrics.row(job.queue, job.id)))["declined"].split(b" ")
            return token != runnable_at

        await until(is_left_to_no_worker)


def test_starting_worker_recalls_the_jobs_that_a_stopped_worker_has_declined(deploy, monkeypatch):
    monkeypatch.setattr("echomq.worker.execution.unknown_jobs._BACKOFF", Fixed(HOUR_MS))
    render = deploy.new.job(name="render")(echo)
    with deploy.old, deploy.new:
        sent = deploy.new.enqueue_many(render.s(page) for page in range(40))
        burst(deploy.old, unknown_patience=3_600)
        assert {job.state() for job in sent} == {State.SCHEDULED}
        burst(deploy.new)
        assert [job.get(0) for job in sent] == list(range(40))


@pytest.mark.parametrize("queues", [[], ["other"]], ids=["one queue", "two queues"])
async def test_worker_recalls_the_jobs_that_it_has_declined_once_it_imports_them(server, queue, queues, monkeypatch):
    monkeypatch.setattr("echomq.worker.execution.unknown_jobs._BACKOFF", Fixed(HOUR_MS))
    deploy = Deploy(server.url, queue, queues=queues)
    async with deploy, serving(deploy.old, unknown_patience=3_600):
        sent = await deploy.new.aenqueue_many(deploy.new.remote("render").s(page) for page in range(5))
        await deploy.declined(*sent)
        deploy.old.job(name="render")(echo)
        assert await results(sent) == list(range(5))


def test_burst_worker_runs_its_own_jobs_behind_a_backlog_that_it_declines(deploy):
    render = deploy.new.job(name="render")(echo)
    with deploy.old, deploy.new:
        deploy.old.run(workers.beat(deploy.queue, "new", '{"jobs": ["render"]}'))
        deploy.new.enqueue_many(render.s(page) for page in range(40))
        mail = deploy.mail.enqueue()
        burst(deploy.old)
        assert mail.get(0) == "sent"


def test_backlog_that_no_worker_can_run_is_logged_a_limited_number_of_times(deploy, caplog, monkeypatch):
    monkeypatch.setattr(declining, "_LOG_PERIOD_S", 3_600)
    render = deploy.new.job(name="render")(echo)
    with deploy.old, deploy.new, caplog.at_level(logging.INFO):
        deploy.new.enqueue_many(render.s(page) for page in range(100))
        burst(deploy.old)
    assert sum("JOB" in message for message in caplog.messages) == 20


def test_without_patience_a_job_dies_although_another_worker_can_run_it(deploy):
    with deploy.old, deploy.new:
        deploy.old.run(workers.beat(deploy.queue, "new", '{"jobs": ["render"]}'))
        job = deploy.new.job(name="render")(echo).enqueue(1)
        burst(deploy.old, unknown_patience=0)
        assert job.state() is State.DEAD


MODEL_APP = """
import asyncio, os
from pathlib import Path
from echomq import Depends, EchoMQ

mq = EchoMQ(os.environ["ECHOMQ_URL"], default_queue=os.environ["QUEUE"])

def load():
    return Path(__file__).with_suffix(".weights").read_text()

@mq.job(name="predict", process=True, max_attempts=1)
def predict(model=Depends(load, scope="worker")):
    return model

@mq.job(name="count", process=True)
def count(page: int):
    return os.getpid()
"""


@pytest.fixture
def model_apps(tmp_path, server, queue, monkeypatch):
    """Two apps with the same code. Only the second has its model's file."""
    monkeypatch.setenv("ECHOMQ_URL", server.url)
    monkeypatch.setenv("QUEUE", queue)
    names = [f"{host}_{queue.replace('-', '_')}" for host in ("broken", "healthy")]
    for name in names:
        (tmp_path / f"{name}.py").write_text(MODEL_APP)
    (tmp_path / f"{names[1]}.weights").write_text("answer")
    monkeypatch.syspath_prepend(tmp_path)
    yield [import_module(name) for name in names]
    for name in names:
        sys.modules.pop(name).mq.close()


@pytest.mark.slow
async def test_job_whose_process_fails_to_load_waits_for_a_healthy_worker(deploy, model_apps):
    broken, healthy = model_apps
    healthy.mq.job(name="block")(deploy._block.function)
    deploy.new = healthy.mq
    async with deploy, broken.mq, deploy.busy_new_worker(), serving(broken.mq, pool=1):
        job = await broken.predict.aenqueue()
        await deploy.declined(job)
        deploy.is_free.set()
        assert await job.result(40) == "answer"


@pytest.mark.slow
async def test_worker_recalls_its_declined_jobs_once_their_process_loads(deploy, model_apps, monkeypatch):
    monkeypatch.setattr("echomq.worker.execution.unknown_jobs._BACKOFF", Fixed(HOUR_MS))
    broken, _ = model_apps
    async with deploy, broken.mq, serving(broken.mq, pool=1, unknown_patience=3_600):
        job = await broken.predict.aenqueue()
        await deploy.declined(job)
        Path(broken.__file__).with_suffix(".weights").write_text("answer")
        assert await job.result(40) == "answer"


@pytest.mark.slow
async def test_worker_recalls_its_declined_jobs_if_their_process_fails_and_loads_between_two_beats(
    deploy, model_apps, monkeypatch
):
    monkeypatch.setattr("echomq.worker.execution.unknown_jobs._BACKOFF", Fixed(HOUR_MS))
    (broken, _), notices, watch, watch_existing = model_apps, [], Recalls.watch, Recalls.watch_existing

    def watch_existing_unless_broken(recalls, conn):
        if not recalls._worker.lack_for("predict"):
            watch_existing(recalls, conn)

    monkeypatch.setattr(Recalls, "watch_existing", watch_existing_unless_broken)
    monkeypatch.setattr(Recalls, "watch", lambda recalls, name: (watch(recalls, name), notices.append(name)))
    async with deploy, broken.mq, serving(broken.mq, pool=1, unknown_patience=3_600):
        job = await broken.predict.aenqueue()
        await until(lambda: notices)
        Path(broken.__file__).with_suffix(".weights").write_text("answer")
        assert await job.result(40) == "answer"


@pytest.mark.slow
async def test_job_dies_if_no_worker_can_load_its_process(deploy, model_apps):
    broken, _ = model_apps
    async with deploy, broken.mq, serving(broken.mq, pool=1), serving(broken.mq, pool=1):
        await deploy.dies_when_due(await broken.predict.aenqueue())


@pytest.mark.slow
def test_job_that_a_job_process_declines_counts_for_neither_the_worker_nor_the_process(model_apps, queue, monkeypatch):
    monkeypatch.setattr("echomq.worker.lifecycle.recycling._DECLINE_S", 3_600)
    mq, count = model_apps[1].mq, model_apps[1].count
    first = count.enqueue(1)
    for _ in range(3):
        mq.run(jobs.enqueue(queue, mint(), '{"v":1,"job":"count","args":["x"]}'))
    second = count.enqueue(2)
    burst(mq, max_jobs=2, pool=1)
    assert first.get(0) == second.get(0)


async def test_old_worker_stops_claiming_for_a_while_after_it_declines_jobs(deploy, monkeypatch):
    monkeypatch.setattr("echomq.runtime.consumer.decline_pause._PER_JOB_S", 3_600)
    render = deploy.new.job(name="render")(echo)
    async with deploy, deploy.busy_new_worker(), serving(deploy.old, concurrency=1) as old_worker:
        sent = await deploy.new.aenqueue_many(render.s(page) for page in range(20))
        await deploy.declined(sent[0])
        deploy.is_free.set()
        assert await results(sent) == list(range(20))
        assert old_worker.consumers[0].tally.claimed == 1


@pytest.mark.leaves_unsound("the workers' heartbeats have the wrong type")
async def test_unknown_job_is_kept_if_the_other_workers_cannot_be_read(deploy, caplog):
    render = deploy.new.job(name="render")(echo)
    async with deploy, serving(deploy.old):
        await deploy.old.arun(workers.beat(deploy.queue, "other", "{}"))  # only live workers' heartbeats are read
        deploy.old.connection().execute("SET", keys(deploy.queue).workers_info, "x")
        await deploy.declined(await render.aenqueue(1))
    assert "the list of other workers could not be read" in caplog.text
