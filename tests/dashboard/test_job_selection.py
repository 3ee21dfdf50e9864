"""A button or an answer changes only the jobs that its page has shown or counted."""

from __future__ import annotations

import pytest

from echomq import EchoMQ, State, flow, jobs
from echomq.dashboard.site import Site
from echomq.protocol.verbs import memo
from support.apps import burst
from support.outage_scenes import DeadJobs, Orders
from support.pages import Seen, dead, show


@pytest.fixture
def mq(server, queue):
    with EchoMQ(server.url, default_queue=queue, queues=[f"{queue}-other"]) as mq:
        yield mq


@pytest.fixture
def carries_two_jobs(monkeypatch):
    monkeypatch.setattr("echomq.dashboard.job_selection._MAX_CARRIED", 2)


def post(mq, path, **form):
    return Seen(Site(mq), f"/q/{path}", form)


@pytest.mark.parametrize(("path", "options"), [("job?id={}", {}), ("lanes", {"lane": "a", "lane_ordered": True})])
def test_run_now_on_an_old_page_keeps_a_newer_wait(mq, path, options):
    orders = Orders(mq, **options)
    (job,) = orders.retrying("recovers")
    page = show(mq, path.format(job.id))
    orders.recover(job)
    assert "has begun another wait" in page.press("Run now").text
    burst(mq)
    assert orders.timed_out == []


def test_run_now_on_an_old_page_moves_a_job_that_has_only_failed_again(mq):
    orders = Orders(mq)
    (job,) = orders.retrying("fails again")
    page = show(mq, f"job?id={job.id}")
    orders.run(job)
    assert "Made 1 job due now" in page.press("Run now").text


def test_page_that_shows_a_wait_can_end_it(mq):
    orders = Orders(mq)
    (job,) = orders.retrying("waits")
    orders.recover(job)
    question = show(mq, f"job?id={job.id}").press("Continue without the signal")
    assert "For 1 job, this ends a sleep" in question.text
    question.press("Run 1 job now")
    burst(mq)
    assert orders.timed_out == ["waits"]


@pytest.mark.parametrize("was_running", [False, True])
def test_run_selected_now_keeps_a_wait_that_its_row_did_not_show(mq, queue, was_running):
    orders = Orders(mq)
    (job,) = orders.retrying("recovers")
    if was_running:
        job.promote()
        mq.run(jobs.promote(queue))
        claimed = mq.run(jobs.claim(queue))
    page = show(mq, "jobs?state=retrying")
    if was_running:
        mq.run(memo.suspend(queue, job.id, claimed.attempts, "signal:paid", delay_ms=3_600_000))
    else:
        orders.recover(job)
    due = job.info().due
    question = page.press("Run selected now", job=page.boxes)
    assert (question.buttons, "because it has begun another wait" in question.text) == ([], True)
    post(mq, "act?do=promote", job=page.boxes)
    assert job.info().due == due


def test_action_on_all_matches_keeps_to_the_chosen_queue(mq, queue):
    send = mq.job(name="send")(lambda: None)
    chosen, other = send.enqueue(), send.options(queue=f"{queue}-other").enqueue()
    question = show(mq, f"jobs?queue={queue}").press("Delete all")
    assert ("Statepending" in question.text, "Keep it" in question.text) == (True, True)
    question.press("Delete 1 job")
    assert (chosen.state(), other.state()) == (State.ABSENT, State.PENDING)


def test_job_that_is_listed_in_two_forms_is_changed_once(mq, queue):
    key = f"dead {queue} {dead(mq, 'boom')}"
    assert "Retry 1 job?" in post(mq, "ask?do=retry", job=[f"{key} 0", f"{key} 1"]).text


@pytest.mark.parametrize("ending", [" x", " 1 2", ""])
def test_malformed_number_of_attempts_is_refused(mq, queue, ending):
    page = post(mq, "act?do=retry", job=[f"dead {queue} {dead(mq, 'boom')}{ending}"])
    assert (page.status, "number of attempts" in page.text) == (400, True)


@pytest.mark.usefixtures("carries_two_jobs")
def test_answer_spares_an_older_job_that_entered_the_state_during_the_question(mq, queue):
    send = mq.job(name="send")(lambda: None)
    reminder = send.after(hours=1).enqueue()
    junk = [send.enqueue(), send.enqueue()]
    question = show(mq, "jobs?state=pending").press("Delete all")
    assert "Keep them" in question.text
    reminder.promote()
    mq.run(jobs.promote(queue))
    assert "Deleted 2 jobs" in question.press("Delete 2 jobs").text
    assert [job.state() for job in (reminder, *junk)] == [State.PENDING, State.ABSENT, State.ABSENT]


@pytest.mark.usefixtures("carries_two_jobs")
@pytest.mark.parametrize(("resting", "waiting"), [(0, 1), (2, 0), (1, 2)], ids=["all", "no wait", "two waits"])
def test_run_all_now_ends_only_the_waits_that_its_question_carried(mq, resting, waiting):
    orders = Orders(mq)
    orders.recover(*orders.retrying(*["counted"] * waiting))
    recovers, *_ = orders.retrying("recovers", *["rests"] * resting)
    question = show(mq, "jobs?state=scheduled").press("Run all now")
    orders.recover(recovers)
    assert f"Made {resting + waiting} job" in question.press(f"Run {resting + waiting + 1} jobs now").text
    burst(mq)
    assert orders.timed_out == ["counted"] * waiting


@pytest.mark.usefixtures("carries_two_jobs")
def test_question_about_too_many_waits_carries_no_list_and_its_answer_ends_them(mq):
    orders = Orders(mq)
    orders.recover(*orders.retrying(*["counted"] * 3))
    question = show(mq, "jobs?state=scheduled").press("Run all now")
    assert question.hidden.keys() == {"count", "newest", "asked"}
    assert "Made 3 jobs due now" in question.press("Run 3 jobs now").text


def test_cancel_on_the_old_page_of_a_job_that_has_failed_withdraws_it(mq):
    job = mq.job(name="fail", max_attempts=1)(lambda: 1 / 0).enqueue()
    question = show(mq, f"job?id={job.id}").press("Cancel")
    burst(mq)
    question.press("Cancel 1 job")
    assert job.info().error.startswith("cancelled")


@pytest.mark.parametrize("button", ["Retry all", "Retry selected"])
def test_first_button_retries_only_the_failed_jobs(mq, button):
    scene, page = DeadJobs(mq), show(mq, "jobs?state=dead")
    question = page.press(button, **({"job": page.boxes} if "selected" in button else {}))
    assert "includes 7 jobs of cancelled or expired work" in question.text
    assert [text for tag, _, text in question.controls if tag == "button"] == [
        "Retry only the 3 that failed",
        "Retry all 10",
    ]
    assert "3 jobs will run again" in question.press("Retry only the 3 that failed").text
    assert scene.work() == DeadJobs.FAILED


def test_first_button_leaves_out_a_cancelled_job_that_the_error_filter_matches(mq):
    scene = DeadJobs(mq)
    show(mq, "jobs?state=dead&error=timeout").press("Retry all").press("Retry only the 3 that failed")
    assert scene.work() == DeadJobs.FAILED


def test_answer_to_retry_all_skips_a_flow_whose_job_was_cancelled_during_the_question(mq):
    fail = mq.job(name="fail", max_attempts=1)(lambda: 1 / 0)
    *_, sibling = flow(fail.s(), [fail.s(), fail.after(days=7).s()]).enqueue()
    burst(mq)
    question = show(mq, "jobs?state=dead").press("Retry all")
    sibling.cancel()
    question.press("Retry 2 jobs")
    assert sibling.state() is State.DEAD


def test_second_button_retries_withdrawn_work_too(mq):
    scene = DeadJobs(mq)
    show(mq, "jobs?state=dead").press("Retry all").press("Retry all 10")
    assert len(scene.work()) == 10


def test_question_about_only_withdrawn_work_has_one_button(mq):
    scene = DeadJobs(mq)
    show(mq, "jobs?state=dead&error=checkout").press("Retry all").press("Retry 1 job")
    assert scene.work() == ("cancelled",)


def test_tab_failed_lists_and_retries_no_withdrawn_work(mq):
    scene, page = DeadJobs(mq), show(mq, "jobs").press("Failed")
    assert (len(page.boxes), "except those that died of a cancel" in page.text) == (6, True)
    assert "Dead 10Failed" in page.text
    assert "except those" not in show(mq, "jobs?state=dead").text
    question = page.press("Retry all")
    assert all(text in question.text for text in ("Skipping 3 jobs", "Statefailed"))
    question.press("Retry 3 jobs")
    assert scene.work() == DeadJobs.FAILED
    assert "Deleted 3 jobs" in show(mq, "jobs?state=failed").press("Delete all").press("Delete 3 jobs").text


def test_failures_page_says_that_it_counts_cancelled_jobs_without_listing_them(mq):
    note = "Cancelled jobs and flows count as dead"
    failed = dead(mq, "boom")
    assert note not in show(mq, "failures").text
    for narrowed in ("error=other", "since=1ms", "until=1h"):
        page = show(mq, f"failures?{narrowed}")
        assert (page.status, note in page.text) == (200, False)
    mq.job(name="send")(lambda: None).enqueue().cancel()
    assert note in show(mq, "failures").text
    mq.handle(failed).remove()
    assert f"No failed jobs were found. {note}" in show(mq, "failures").text
