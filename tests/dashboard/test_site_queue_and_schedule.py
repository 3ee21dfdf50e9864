"""The pages of a queue and of a schedule, the clock's rows, and how progress and arguments are shown."""

from __future__ import annotations

import json
import re
from html import unescape
from threading import Event

import pytest

from echomq import EchoMQ, Worker, flow, jobs, results
from echomq.app.inspect.history import summaries
from echomq.dashboard.site import Site
from echomq.protocol.verbs import admin, history
from support.pages import Seen, dead, kill_next, show
from support.servers import wait_until


def charge(order: int, card: str = "", note: str = "") -> str:
    return f"paid {order}"


@pytest.fixture
def mq(server, queue):
    with EchoMQ(server.url, default_queue=queue) as mq:
        yield mq


@pytest.fixture
def job(mq):
    return mq.job(name="shop.charge")(charge)


def record(mq, **runs):
    """Give each name so many runs, which took as many seconds each and waited as many milliseconds."""
    totals = {name: history.Totals(n, 0, 0, n, n * n * 10**6, n, n * n, n * 10**6, n) for name, n in runs.items()}
    mq.run(history.add(mq.default_queue, list(totals.items())))


def setting(mq, name, value, **more):
    form = {"queue": [mq.default_queue], "setting": [name], "value": [value], **more}
    return Seen(Site(mq), "/q/act?do=set-queue&back=queue-info", form)


@pytest.mark.parametrize("period", ["hour", "day", "month"])
def test_queue_page_shows_run_totals_and_a_breakdown_by_job_name(mq, queue, period):
    record(mq, rare=1, usual=3)
    (total,) = mq.inspect.history(queue, period=period, total=True)
    assert (total.completed, total.mean_run.total_seconds(), total.max_run.total_seconds()) == (4, 2.5, 3)
    assert sum(each.completed for each in total.points) == 4
    page = show(mq, "queue-info").press(f"Last {period}")
    assert re.search("4 completed.*2.5s on average, 3s at most.*usual3.*rare1", page.text, re.DOTALL)
    one = page.press("rare")
    assert ("1s on average" in one.text, "usual" in one.text, f"period={period}" in one.source) == (True, False, True)


def test_pages_render_without_waiting_for_a_slow_history_read(mq, monkeypatch):
    go, site = Event(), Site(mq)
    monkeypatch.setattr("echomq.dashboard.page_context._SHORT_TIMEOUT_S", 0.015)
    monkeypatch.setattr("echomq.dashboard.run_history.summaries", lambda *given: go.wait(60) and summaries(*given))
    record(mq, **{f"job{n}x": n for n in range(1, 161)})
    mq.queue(mq.default_queue).pause()
    for path in ("", "queue-info"):
        assert all(text in Seen(site, f"/q/{path}").text for text in ("Still reading the history", "Resume"))
    go.set()
    wait_until(lambda: "12,880 completed" in Seen(site, "/q/queue-info").text)
    assert re.findall(r"job(\d+)x", Seen(site, "/q/queue-info?page=4").text) == [str(n) for n in range(10, 0, -1)]


@pytest.mark.table
@pytest.mark.parametrize(
    ("name", "typed", "offered"),
    [
        ("ceiling", " 2000 ", "2000"),
        ("rate", "100/m", "100/1m"),
        ("keep_dead", "0", "0"),
        ("keep_dead_for", "1d 12h", "1d 12h"),
        ("keep_dead_for", "1d5m", "86700000ms"),
        ("keep_completed", "7", "7"),
    ],
)
def test_queue_limit_can_be_set_is_prefilled_in_the_form_and_can_be_cleared(mq, queue, name, typed, offered):
    assert "Changed the limit" in setting(mq, name, typed).text
    value = getattr(mq.queue(queue).info(), name)
    assert value is not None
    assert f'value="{offered}"' in Seen(Site(mq), f"/q/ask?do=set-queue&queue={queue}&setting={name}", {}).source
    assert {setting(mq, name, bad).status for bad in ("-1", "soon", "1.5", "9" * 30, "1/0s")} == {400}
    assert Seen(Site(mq), f"/q/act?do=set-queue&queue={queue}&setting={name}", {}).status == 400
    assert getattr(mq.queue(queue).info(), name) == value
    setting(mq, name, "")
    assert getattr(mq.queue(queue).info(), name) is None


def test_form_for_dead_jobs_offers_the_default_and_can_replace_and_restore_it(mq, queue):
    mq.queue(queue).pause()
    for typed, offered in (("default", "default"), ("", ""), ("default", "default")):
        setting(mq, "keep_dead_for", typed)
        form = Seen(Site(mq), f"/q/ask?do=set-queue&queue={queue}&setting=keep_dead_for", {})
        assert f'name="value" value="{offered}"' in form.source
        assert (mq.queue(queue).info().keep_cancelled_for is None) == (typed == "")


def test_limit_that_deletes_dead_jobs_needs_confirmation(mq, queue, monkeypatch):
    for _ in range(103):
        dead(mq, "Refused")
    assert "Changed the limit" in setting(mq, "keep_dead", "103").text
    question = setting(mq, "keep_dead", "100")
    assert ("Delete 3 dead jobs?" in question.text, mq.queue(queue).info().keep_dead) == (True, 103)
    monkeypatch.setattr("echomq.dashboard.shared_reads.SCAN", 100)
    assert "Delete up to 3 dead jobs?" in setting(mq, "keep_dead_for", "7d").text
    assert "Changed the limit" in setting(mq, "keep_dead", "100", sure=["1"]).text


def test_queue_and_schedule_pages_enforce_prefix_access_and_valid_input(mq, server, queue, job):
    job.cron("0 3 * * *", name="nightly").register(17)
    with EchoMQ(server.url, prefix="other") as other:
        for path in (f"queue-info?queue={queue}", f"schedule-info?queue={queue}&name=nightly"):
            assert (show(mq, path).status, show(other, path).status) == (200, 404)
            assert "'hour', 'day' or 'month'" in show(mq, f"{path}&period=year").text
            assert "do=" not in Seen(Site(mq), f"/q/{path}", may_write=False).source
        setting(other, "ceiling", "1", queue=[queue])
    assert (
        Seen(Site(mq), f"/q/act?do=set-queue&queue={queue}&setting=ceiling&value=1", {}, may_write=False).status == 403
    )
    assert (setting(mq, "paused", "1").status, mq.queue(queue).info().ceiling) == (400, None)


def test_rate_limited_backlog_shows_its_age_on_the_overview(mq, queue, job):
    mq.queue(queue).set(rate="1/1h")
    mq.enqueue_many([job.s(1), job.s(2)])
    mq.run(jobs.claim(queue))
    info = mq.queue(queue).info()
    assert (info.oldest_age, info.held_age is None) == (None, False)
    assert re.search(r'<td class="n m">[\d.]+m?s</td>', show(mq, "").source)


def test_schedule_page_shows_masked_arguments_and_next_and_last_runs(mq, queue, job):
    job.cron("0 3 * * *", name="nightly", overlap="skip").register(17, "secret")
    mq.schedule("nightly").run_now()
    kill_next(mq, "Refused: 550")
    page = show(mq, "schedules", mask=lambda name, value: "*" if name == "card" else value).press("nightly")
    assert 'order=17\ncard="*"' in page.text
    assert "secret" not in page.source
    assert page.text.count(" 03:00:00 UTC") >= 5
    page = page.press("Run now").press("Run it now").press("Pause")
    assert re.search("Next runs.*paused.*Last runs.*pending.*Refused: 550dead", page.text, re.DOTALL)
    assert f"Queue {queue}" in page.press(queue).text


def test_schedule_with_a_corrupt_record_still_has_a_page(mq, queue, server, job):
    job.cron("0 3 * * *", name="nightly").register(17)
    with server.client() as client:
        for field, value in (("tz", "Mars/Olympus"), ("last_id", "x"), ("earlier_ids", "JOB y"), ("overlap", "?")):
            client.execute("HSET", f"emq:{{{queue}}}:cron:nightly", field, value)
            assert {show(mq, path).status for path in ("schedule-info?name=nightly", "time")} == {200}
    assert "cannot be read" in show(mq, "schedule-info?name=nightly").text
    mq.schedule("nightly").cancel()


def test_pages_report_an_unreadable_queue(mq, queue, server):
    with server.client() as client:
        client.execute("SET", f"emq:{{{queue}}}:pending", "x")
        assert all("cannot be read" in show(mq, path).text for path in ("queue-info", "time"))
        client.execute("DEL", f"emq:{{{queue}}}:pending")


def test_time_page_has_a_row_for_each_schedule_of_all_queues(server):
    with EchoMQ(server.url, queues=["a", "b"]) as mq:
        job, names = mq.job(name="charge")(charge), [f"s{n:02}" for n in range(26)]
        for n, name in enumerate(names):
            job.options(queue="ab"[n % 2]).cron("0 3 * * *", name=name).register(n)
        first = show(mq, "time")
        rows = [text for page in (first, first.press("Next")) for _, to, text in page.controls if "schedule-info" in to]
    assert sorted(rows) == names


@pytest.mark.parametrize(
    ("value", "shown"),
    [(0.01275, 'max="1"></progress> 1%'), (0.29, "> 29%"), (40, 'max="100"></progress> 40<'), (5000, ">5000<")],
)
def test_numeric_progress_is_shown_as_a_progress_bar(mq, queue, job, value, shown):
    sent = job.enqueue(1)
    mq.run(jobs.claim(queue))
    mq.run(admin.update_progress(queue, sent.id, str(value), number=True))
    assert all(shown in show(mq, path).source for path in ("", "jobs", f"job?id={sent.id}"))


def test_parent_page_shows_the_results_placeholder_and_child_results(mq, queue, job):
    @mq.job(name="total", queue="later")
    def total(parts: list[str]) -> None: ...

    parent = flow(total.s(results()), [job.s(1), job.s(2)]).enqueue().job
    Worker(mq, queues=[queue], burst=True).run()
    mq.run(jobs.claim("later"))
    assert all("parts=results()" in show(mq, path).text for path in ("", "jobs", f"job?id={parent.id}"))
    assert 'returned "paid 2"' in show(mq, f"job?id={parent.id}").text
    assert "paid" not in show(mq, f"job?id={parent.id}", mask=lambda *_: "*").text


def test_changed_copy_form_edits_positional_arguments_by_name(mq, job):
    sent = job.enqueue(17, "4242", note="a")
    kill_next(mq, "Refused")
    question = show(mq, f"job?id={sent.id}").press("Edit and run a copy")
    shown = unescape(re.findall(r"(?s)<textarea.*?>(.*?)</textarea>", question.source)[0])
    assert json.loads(shown) == {"args": {"order": 17, "card": "4242"}, "kwargs": {"note": "a"}}
    for bad in ('{"args": {"order": 1, "cc": 2}}', '{"args": {"order": 1}, "kwargs": {"order": 2}}', '{"args": {}}'):
        assert question.press("Run the copy", call=[bad]).status == 400
    question.press("Run the copy", call=['{"args": {"note": "b", "order": 18}}'])
    assert [(each.args, each.kwargs) for each in mq.inspect.jobs(state="pending")] == [((18,), {"note": "b"})]


def test_dotted_job_name_can_wrap_after_each_dot(mq, job):
    job.enqueue(1)
    assert "shop.<wbr>charge" in show(mq, "jobs").source
