"""Each recipe's program does what its page says, when it goes well and when it doesn't."""

from __future__ import annotations

import importlib
import json
import os
import re
import signal
import sqlite3
import sys
import threading
from binascii import crc_hqx
from contextlib import closing
from datetime import UTC, datetime, timedelta
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from types import SimpleNamespace
from zoneinfo import ZoneInfo

import pytest

from echomq import EchoMQ, Worker, mint
from echomq.errors import StartupError
from support.manual import DOCS, files_of, snippet
from support.requirements import require_linux
from support.servers import free_port, wait_until
from support.subprocesses import SOURCE, Process, python


@pytest.fixture
def recipe(tmp_path, monkeypatch):
    """Saves one of a page's programs in the working directory, and imports it."""
    names = []

    def load(page, number=0):
        name, text = list(files_of(DOCS / "recipes" / f"{page}.md").items())[number]
        (tmp_path / name).write_text(text, encoding="utf-8")
        monkeypatch.chdir(tmp_path)
        monkeypatch.syspath_prepend(tmp_path)
        names.append(name.removesuffix(".py"))
        return importlib.import_module(names[-1])

    yield load
    for name in names:
        sys.modules.pop(name).mq.close()


def browser_for(app):
    import httpx

    return httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://localhost")


@pytest.mark.slow
async def test_progress_recipe_shows_progress_and_then_the_report(recipe, server):
    reports = recipe("progress")
    pages = []

    def work(seconds):
        pages.append(reports.show(reports.current_job().id))

    reports.time = SimpleNamespace(sleep=work)
    async with reports.mq.testing(server.url), browser_for(reports.app) as browser:
        assert "<form" in (await browser.get("/")).text
        address = (await browser.post("/")).headers["location"]
        assert "number 1 in line.</p><progress value=0>" in (await browser.get(address)).text
        await reports.mq.drain(raise_errors=True)
        assert "<progress value=0.4>" in pages[10]
        assert "in line" not in pages[10]
        assert (await browser.get(address)).text == "A report of 25 pages"

        reports.time = None
        address = (await browser.post("/")).headers["location"]
        await reports.mq.drain()
        assert "has failed" in (await browser.get(address)).text
        for unknown in ("nonsense", mint()):
            assert (await browser.get(f"/reports/{unknown}")).status_code == 404


@pytest.fixture
def api(monkeypatch):
    """An API that gives each customer the listed answers, and then 200."""
    answers = {}

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            waiting = answers.get(int(self.path.split("/")[-1].split("?")[0]))
            self.send_response(waiting.pop() if waiting else 200)
            self.send_header("Retry-After", "3600")
            self.end_headers()
            self.wfile.write(self.path.encode())

        def log_message(self, *args):
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as web:
        thread = threading.Thread(target=web.serve_forever, args=(0.01,))
        thread.start()
        monkeypatch.setenv("API_URL", f"http://127.0.0.1:{web.server_port}")
        monkeypatch.setenv("no_proxy", "127.0.0.1")
        yield answers
        web.shutdown()
        thread.join()


def test_http_429_delays_only_one_customer_and_does_not_use_up_an_attempt(recipe, api, server):
    sync = recipe("rate-limited-api")
    api.update({1: [429], 3: [404], 4: [503]})
    with sync.mq.testing(server.url):
        limited, other, missing, unlucky = (sync.fetch.enqueue(customer, 7) for customer in (1, 2, 3, 4))
        sync.mq.drain_blocking()
        assert limited.state() in ("pending", "scheduled")
        assert limited.info().failures == 0
        assert other.get(0) == "/customers/2?page=7"
        assert (missing.state(), missing.info().failures) == ("dead", 1)
        assert [lane.rate for lane in sync.mq.inspect.lanes("default") if lane.name == "1"] == ["2/1s"]
        sync.mq.clock.advance(hours=1)
        sync.mq.drain_blocking()
        assert (limited.get(0), unlucky.get(0)) == ("/customers/1?page=7", "/customers/4?page=7")


def test_failed_import_resumes_after_its_last_complete_batch(recipe, server, tmp_path):
    importer = recipe("long-import")
    lines = "".join(f'{number},"Tasse, grün"\r\n' for number in range(3_500))
    (tmp_path / "products.csv").write_text(f"sku,name\r\n{lines}\r\n", encoding="utf-8-sig")
    with importer.mq.testing(server.url), closing(sqlite3.connect("shop.db")) as db:
        db.executescript(f"""
            {importer.CREATE};
            CREATE TABLE written (sku);
            CREATE TRIGGER counting AFTER INSERT ON products BEGIN INSERT INTO written VALUES (new.sku); END;
            CREATE TRIGGER failing BEFORE INSERT ON products WHEN new.sku = '2500' BEGIN SELECT RAISE(ABORT, 'no'); END;
        """)
        job = importer.import_products.enqueue("products.csv")
        importer.mq.drain_blocking()
        assert job.progress() == "2000 rows"
        db.execute("DROP TRIGGER failing")
        importer.mq.clock.advance(seconds=30)
        importer.mq.drain_blocking(raise_errors=True)
        assert job.get(0) == 3_500
        assert db.execute("SELECT count(*), count(DISTINCT sku), min(sku) FROM written").fetchone() == (3500, 3500, "0")


@pytest.mark.slow
def test_nightly_report_check_passes_only_after_a_recent_success(recipe, server, tmp_path, monkeypatch):
    monkeypatch.setenv("ECHOMQ_URL", server.url)
    nightly = recipe("nightly-report")

    def check():
        return python("nightly.py", folder=tmp_path)

    assert check().returncode == 1
    # Paused, so that a test at 02:00 sees no run but its own.
    nightly.report.cron("0 2 * * *", name="nightly", paused=True).register()
    Worker(nightly.mq, burst=True).run()
    nightly.mq.schedule("nightly").run_now()
    assert check().stderr.endswith("The nightly report is overdue\n")
    Worker(nightly.mq, burst=True).run()
    assert check().returncode == 0
    assert not nightly.is_overdue(datetime.now(UTC) + timedelta(hours=27))
    assert nightly.is_overdue(datetime.now(UTC) + timedelta(hours=28))


def test_nightly_report_is_for_the_local_day_before(recipe, server, capsys):
    nightly = recipe("nightly-report")
    with nightly.mq.testing(server.url):
        schedule = nightly.report.cron("0 2 * * *", name="nightly", paused=True)
        schedule.register()
        schedule.backfill(*(datetime(2026, 2, day, tzinfo=nightly.ZONE) for day in (1, 2)))
        nightly.mq.drain_blocking(raise_errors=True)
    assert "The report for 2026-01-31" in capsys.readouterr().out


@pytest.mark.repeated
def test_each_user_gets_one_digest_at_eight_in_their_zone_even_if_the_plan_runs_twice(recipe, server):
    app = recipe("daily-digest")
    zones = ["Europe/Berlin", "Asia/Kathmandu", "Pacific/Kiritimati", "America/St_Johns"]
    assert app.users_in(zones[0]) == []
    with closing(sqlite3.connect("users.db")) as db, db:
        db.executemany("INSERT INTO users VALUES (?, ?)", enumerate(zones))
    with app.mq.testing(server.url):
        for user, zone in enumerate(zones):
            eight = datetime(2090, 3, 26 + user, 8, tzinfo=ZoneInfo(zone))  # Berlin's clocks change on the 26th
            for minutes, waiting in ((-20, 0), (-5, 1), (-5, 1), (10, 1)):
                slot = eight.astimezone(UTC) + timedelta(minutes=minutes)
                app.current_job = lambda slot=slot: SimpleNamespace(slot=slot)
                app.plan_digests()
                assert [job.run_at for job in app.mq.enqueued() if job.args == (user,)] == [eight] * waiting


async def test_order_ships_after_the_payment_webhook_or_is_cancelled_on_timeout(recipe, server, monkeypatch, capsys):
    monkeypatch.setenv("TOKEN", "secret")
    orders = recipe("webhook")
    async with orders.mq.testing(server.url), browser_for(orders.app) as browser:

        async def pay(order, token="secret"):
            return await browser.post("/webhook", json={"order": order, "cents": 4200}, headers={"Token": token})

        for order in (1, 2, 3, 3):
            await browser.post(f"/orders/{order}")
        assert (await pay(1)).json() is True  # before its job has started
        await orders.mq.drain(raise_errors=True)
        assert [(await pay(2)).json() for _ in range(2)] == [True, False]
        assert [(await pay(3, "wrong")).status_code, (await pay(4)).status_code] == [403, 404]
        await orders.mq.drain(raise_errors=True)
        await orders.mq.clock.aadvance(days=1)
        await orders.mq.drain(raise_errors=True)
        assert (await pay(3)).json() is False
        results = [await (await orders.mq.afind(f"order-{order}")).result(0) for order in (1, 2, 3)]
    assert results == ["shipped", "shipped", "cancelled"]
    printed = capsys.readouterr().out
    assert (printed.count("Invoice"), printed.count("4200 cents paid")) == (3, 2)


@pytest.mark.slow
def test_many_primaries_recipe_spreads_its_queues_over_all_primaries(recipe, cluster, tmp_path, monkeypatch):
    monkeypatch.setenv("ECHOMQ_URL", cluster.url)
    events = recipe("many-primaries")
    assert {cluster.primary_of(queue) for queue in events.QUEUES} == set(cluster.primaries)
    assert python("events.py", folder=tmp_path).returncode == 0
    assert sorted(queue.name for queue in events.mq.inspect.queues() if queue.pending) == events.QUEUES
    worker = python("-m", "echomq", "worker", "events:mq", "--concurrency", "300", "--burst", folder=tmp_path)
    assert len(set(worker.stdout.splitlines())) == 30
    obvious = {crc_hqx(f"events-{number}".encode(), 0) % 16384 * 6 // 16384 for number in range(6)}
    assert len(obvious) == 5


@pytest.mark.slow
def test_two_queues_share_one_budget_of_tokens(recipe, server, monkeypatch):
    monkeypatch.setenv("LIMITS_URL", f"valkey+{server.url}")
    budget = recipe("rate-limited-api", 1)
    budget.TOKENS = budget.parse("40000/day")  # the limiter does not follow the test's clock
    with budget.mq.testing(server.url), closing(budget.storage.get_connection()):
        reports, too_long = [budget.summarize.enqueue("") for _ in range(4)], budget.reply.enqueue("x" * 200_000)
        budget.mq.drain_blocking()
        replies = [budget.reply.enqueue("") for _ in range(10)]
        assert budget.mq.drain_blocking().completed == 8
        assert "never fit" in too_long.info().error
        budget.storage.reset()
        budget.mq.clock.advance(seconds=15)
        budget.mq.drain_blocking(raise_errors=True)
        assert {job.get(0) for job in reports + replies} == {"An answer"}
        budget.storage.reset()


@pytest.mark.slow
def test_each_process_loads_the_model_once(recipe, server, tmp_path, monkeypatch):
    monkeypatch.setenv("ECHOMQ_URL", server.url)
    app = recipe("serving-a-model")
    jobs = [app.embed.enqueue("a" * count) for count in range(100)]
    flags = ("--queue", "gpu", "--pool", "2", "--warm", "--burst")
    worker = python("-m", "echomq", "worker", "embeddings:mq", *flags, folder=tmp_path)
    assert sorted(re.findall(r"cuda:\d", worker.stdout)) == ["cuda:0", "cuda:1"]
    assert [(job.get(0)[0], job.get(0).dtype) for job in jobs] == [(count, "float32") for count in range(100)]
    monkeypatch.setattr(app.Model, "encode", lambda self, texts: app.np.ones((1, 2)))
    with app.mq.eager():
        assert app.embed.enqueue("tea").get(0).tolist() == [1, 1]


@pytest.mark.table
@pytest.mark.parametrize("second", ["approved", "another amount", "unanswered"])
def test_the_agent_executes_exactly_what_was_approved(recipe, server, capsys, second):
    agent, proposals, printed = recipe("agent-with-approvals"), [], ""
    with agent.mq.testing(server.url):
        job = agent.support.enqueue("broken")
        for turn, answer in enumerate(["approved", second]):
            agent.mq.drain_blocking(raise_errors=True)
            printed += capsys.readouterr().out
            proposals += re.findall(f"{job.id} {turn} '(.*)'", printed)
            if answer == "unanswered":
                agent.mq.clock.advance(days=1)
            else:
                job.signal(agent.approval(turn), proposals[turn] if answer == "approved" else "refund 1")
        agent.mq.drain_blocking(raise_errors=True)
        assert "".join(job.get(0)) == "".join(proposals) + "That is all."
    executed = re.findall("Executing (.*),", printed + capsys.readouterr().out)
    assert executed == (proposals if second == "approved" else proposals[:1])


def test_reminder_follows_its_appointment_and_can_be_cancelled_and_set_again(recipe, server, capsys):
    reminders = recipe("reminders")
    mq = reminders.mq

    def set_in(days):
        reminders.set_reminder(17, datetime.now(UTC) + timedelta(days=days))

    def count_after(days):
        mq.clock.advance(days=days)
        mq.drain_blocking(raise_errors=True)
        return capsys.readouterr().out.count("Reminder for booking 17")

    with mq.testing(server.url):
        set_in(3)
        set_in(6)
        assert (count_after(4), count_after(2)) == (0, 1)
        set_in(3)
        reminders.cancel_reminder(17)
        assert count_after(9) == 0
        set_in(3)
        mq.find("booking-17").cancel()
        set_in(0.1)
        assert count_after(0) == 1
        set_in(0.2)  # it moves right after its reminder
        assert (count_after(0), count_after(9)) == (1, 0)


@pytest.mark.slow
def test_reminders_from_a_schedule_follow_the_database_whatever_happens(tmp_path, postgres):
    (tmp_path / "shop").mkdir()
    (tmp_path / "shop/__init__.py").touch()
    for name in ("shop/models.py", "shop/tasks.py"):
        (tmp_path / name).write_text(snippet("recipes/reminders.md", f"# {name}"), encoding="utf-8")
    path = os.pathsep.join([SOURCE, str(Path(__file__).parent)])
    done = python("-m", "support.reminder_scenarios", json.dumps(postgres.django), folder=tmp_path, PYTHONPATH=path)
    assert done.returncode == 0, done.stderr
    outcomes = json.loads(done.stdout)
    assert len(outcomes) == 7
    assert {name: sent for name, (sent, _) in outcomes.items()} == {name: due for name, (_, due) in outcomes.items()}


@pytest.fixture
def exports(recipe, server, monkeypatch):
    """The recipe of a worker that takes itself out, with an async twin of its job. A failed job is dead at once."""
    require_linux("/dev/full")
    monkeypatch.setenv("ECHOMQ_URL", server.url)
    exports = recipe("failing-worker")

    @exports.mq.job
    async def aexport(path: str):
        exports.export(path)

    exports.kinds = {"plain": exports.export.options(max_attempts=1), "async": aexport.options(max_attempts=1)}
    return exports


@pytest.mark.parametrize("kind", ["plain", "async"])
def test_failing_worker_stops_after_ten_errors_of_its_machine(exports, kind):
    for _ in range(50):
        exports.kinds[kind].enqueue("/dev/full")
    for _ in range(2):  # a second worker in the process counts afresh
        dead_before = exports.mq.queue("default").info().dead
        with pytest.raises(StartupError, match="this machine has failed ten jobs in a row"):
            Worker(exports.mq, concurrency=1).run()
        assert 10 <= exports.mq.queue("default").info().dead - dead_before < 20


@pytest.mark.parametrize("kind", ["plain", "async"])
def test_failing_worker_counts_neither_other_errors_nor_those_before_a_success(exports, kind):
    for path in [*["/dev/full"] * 9, "orders.csv", *["/dev/full"] * 9, *["missing/orders.csv"] * 10]:
        exports.kinds[kind].enqueue(path)
    Worker(exports.mq, concurrency=1, burst=True).run()
    assert exports.mq.queue("default").info().dead == 28


CALLS_A_SERVICE = """
import os, resource
import httpx

client = httpx.AsyncClient(trust_env=False)

@mq.job(name="call", max_attempts=1)
async def call(url: str, has_files: bool, in_group: bool) -> None:
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    if not has_files:
        resource.setrlimit(resource.RLIMIT_NOFILE, (0, limits[1]))
    try:
        if in_group:
            async with asyncio.TaskGroup() as group:
                group.create_task(client.get(url))
        else:
            await client.get(url)
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)
"""


@pytest.mark.slow
@pytest.mark.parametrize("in_group", [False, True])
def test_failing_worker_counts_an_http_client_without_files_but_not_its_refused_connections(
    exports, server, tmp_path, in_group
):
    program, url = (tmp_path / "exports.py").read_text() + CALLS_A_SERVICE, f"http://127.0.0.1:{free_port()}"
    call = exports.mq.remote("call")
    refused = [call.enqueue(url, True, in_group) for _ in range(15)]
    without_files = [call.enqueue(url, False, in_group) for _ in range(50)]
    with closing(Process(tmp_path, program, server, "default", "--concurrency", "1")) as worker:
        assert worker.wait() == 1
    assert "this machine has failed ten jobs in a row" in worker.log
    assert {job.state() for job in refused} == {"dead"}
    errors = [job.info().error for job in without_files if job.state() == "dead"]
    assert 10 <= len(errors) < 20
    assert all("httpx.ConnectError" in error for error in errors)


def test_failing_worker_survives_errors_that_cause_each_other(exports):
    first, second = ValueError(), KeyError()
    first.__cause__, second.__cause__ = second, first
    assert not exports.is_machine_error(first)


CHECKS_ITS_DISK = """
@mq.on_startup
def check_disk() -> None:
    if Path("is full").exists():
        raise RuntimeError("the disk is full")

@mq.job(name="apart", process=True, max_attempts=1)
def apart() -> None:
    if not Path("has room").exists():
        Path("is full").touch()
        export("/dev/full")
"""


@pytest.mark.slow
def test_failing_job_process_takes_no_more_jobs_while_a_startup_hook_raises(exports, server, tmp_path):
    program, info = (tmp_path / "exports.py").read_text() + CHECKS_ITS_DISK, exports.mq.queue("default").info
    jobs = [exports.mq.remote("apart").enqueue() for _ in range(30)]
    with closing(Process(tmp_path, program, server, "default", "--pool", "1")) as worker:
        worker.wait_for_log("a job process cannot begin")
        (tmp_path / "has room").touch()
        (tmp_path / "is full").unlink()
        wait_until(lambda: all(job.state() in ("completed", "dead") for job in jobs))
        assert 10 <= info().dead < 20
        worker.signal(signal.SIGTERM)
        assert worker.wait() == 0


@pytest.mark.slow
def test_at_most_once_recipe_does_not_begin_again_after_a_crash_or_a_retry(server, tmp_path):
    (tmp_path / "tasks.py").write_text("from echomq import EchoMQ\nmq = EchoMQ()", encoding="utf-8")
    (tmp_path / "bank.py").write_text(snippet("guarantees.md", "token"), encoding="utf-8")
    crashing = "import bank, os, echomq; bank.print = lambda *_: os._exit(9); echomq.Worker(bank.mq, lease=1).run()"
    sound = ["-m", "echomq", "worker", "bank:mq", "--burst"]
    run = partial(python, folder=tmp_path, ECHOMQ_URL=server.url)
    with EchoMQ(server.url) as mq:
        wire = mq.remote("bank.wire")
        job = wire.enqueue("ada", 5)
        assert run("-c", crashing).returncode == 9
        output = []
        for _ in range(2):
            wait_until(lambda: output.append(run(*sound).stdout) or job.state() == "dead")
            assert "an earlier run has begun" in job.info().error
            assert job.retry()
        wire.enqueue("grace", 7)
        assert "".join([*output, run(*sound).stdout]) == "wiring 7 to grace\n"
