"""A question counts only the jobs that can be changed, and no answer runs withdrawn work unasked."""

from __future__ import annotations

import pytest

from echomq import EchoMQ, State, flow, jobs, may_fail
from echomq.dashboard.site import Site
from support.apps import burst
from support.outage_scenes import DeadJobs, Orders
from support.pages import Seen, dead, kill_next, show


@pytest.fixture
def mq(server, queue):
    with EchoMQ(server.url, default_queue=queue, queues=[f"{queue}-other"]) as mq:
        yield mq


@pytest.fixture
def step(mq):
    return mq.job(name="step")(lambda: None)


def test_retry_of_selected_jobs_skips_one_that_was_cancelled_during_the_question(mq):
    withdrawn, failed = (mq.handle(dead(mq, "boom")) for _ in range(2))
    page = show(mq, "jobs?state=dead")
    question = page.press("Retry selected", job=page.boxes)
    withdrawn.retry()
    withdrawn.cancel()
    message = question.press("Retry 2 jobs").message
    assert (withdrawn.state(), failed.state()) == (State.DEAD, State.PENDING)
    assert f"{failed.id}. Skipping 1 job whose retry would run cancelled" in message
    assert "meantime" not in message


def test_retry_on_the_old_page_of_a_job_that_was_cancelled_leaves_it_dead(mq):
    job = mq.handle(dead(mq, "boom"))
    page = show(mq, f"job?id={job.id}")
    job.cancel()
    assert (page.press("Retry").message.startswith("Nothing changed."), job.state()) == (True, State.DEAD)
    question = show(mq, f"job?id={job.id}").press("Retry")
    assert question.focus == "Leave it dead"
    question.press("Retry 1 job")
    assert job.state() is State.PENDING


def test_retry_all_runs_only_the_withdrawn_work_that_its_question_knew(mq):
    scene = DeadJobs(mq)
    question = show(mq, "jobs?state=dead").press("Retry all")
    assert question.focus == "Retry only the 3 that failed"
    (single,) = mq.inspect.jobs(state="dead", text="single")
    mq.handle(single.id).cancel()
    assert "9 jobs will run again" in question.press("Retry all 10").message
    assert "single" not in scene.work()


def test_address_cannot_make_the_focused_button_run_withdrawn_work(mq, step):
    dead(mq, "boom")
    (cancelled := step.enqueue()).cancel()
    question = show(mq, f"ask?do=retry&state=dead&wanted={cancelled.id}")
    question.press(question.focus)
    assert cancelled.state() is State.DEAD


def test_retry_runs_no_more_withdrawn_jobs_than_its_form_can_list(mq, step, monkeypatch):
    monkeypatch.setattr("echomq.dashboard.job_actions._MAX_WANTED", 2)
    for _ in range(3):
        step.enqueue().cancel()
    message = show(mq, "jobs?state=dead").press("Retry all").press("Retry 3 jobs").message
    assert all(text in message for text in ("2 jobs will run again", "Skipping 1 job"))


def test_flow_that_died_of_a_cancel_is_no_failure(mq, step):
    parent, child = flow(step.s(), [step.s()]).enqueue()
    child.cancel()
    assert parent.state() is State.DEAD
    assert "No failed jobs were found" in show(mq, "failures").text
    assert (show(mq, "jobs?state=failed").boxes, list(mq.inspect.jobs(state="failed"))) == ([], [])
    assert show(mq, f"job?id={parent.id}").press("Retry").focus == "Leave it dead"


@pytest.mark.parametrize(
    ("button", "changed", "reasons"),
    [
        ("Delete", 4, ["1 job, because it is running: cancel it first."]),
        ("Retry", 2, ["because it is active, not dead", "2 jobs, because each is scheduled, not dead."]),
        ("Cancel", 4, ["1 job, because it was already cancelled or has expired."]),
    ],
)
def test_question_counts_only_the_selected_jobs_that_can_be_changed(mq, queue, step, button, changed, reasons):
    dead(mq, "boom")
    step.enqueue()
    mq.run(jobs.claim(queue))
    step.enqueue().cancel()
    gone, *_ = mq.enqueue_many(step.after(hours=1).s() for _ in range(3))
    page = show(mq, "jobs")
    gone.remove()
    question = page.press(f"{button} selected", job=page.boxes)
    assert f"{button} {changed} jobs?" in question.text
    assert all(text in question.text for text in (*reasons, "1 job, because it has completed or no longer exists"))
    assert len(question.hidden["job"]) == changed
    assert (question.focus in question.buttons) == (button == "Retry")


def test_answer_gives_the_reason_for_a_job_that_has_changed_since_the_question(mq, queue, step):
    retried, running, _ = mq.handle(dead(mq, "boom")), step.enqueue(), step.options(queue=f"{queue}-other").enqueue()
    page = show(mq, "jobs")
    question = page.press("Delete selected", job=page.boxes)
    mq.run(jobs.claim(queue))
    retried.retry()
    message = question.press("Delete 3 jobs").message
    assert all(text in message for text in (f"Deleted 1 job in {queue}-other", "is running", "is pending, not dead"))
    assert (retried.state(), running.state(), "meantime" in message) == (State.PENDING, State.ACTIVE, False)


def test_waiting_job_can_be_cancelled_whatever_its_error_and_however_old_its_page(mq, queue):
    orders = Orders(mq)
    (waits,) = orders.retrying("recovers")
    other = orders.order.enqueue("other")
    claimed = mq.run(jobs.claim(queue))
    mq.run(
        jobs.retry(queue, other.id, claimed.token, delay_ms=3_600_000, max_attempts=3, error="cancelled by the bank")
    )
    page = show(mq, "jobs")
    orders.recover(waits)
    assert page.press("Cancel selected", job=page.boxes).buttons == ["Cancel 2 jobs"]


def test_job_that_is_already_due_cannot_be_run_now(mq, queue, step):
    job = step.after(hours=1).enqueue()
    page = show(mq, f"job?id={job.id}")
    job.promote()
    mq.run(jobs.promote(queue))
    assert page.press("Run now").message == "Nothing changed. Skipping 1 job, because it is pending, not scheduled."


def test_answer_says_how_many_matches_have_changed_and_names_their_queues(mq, queue, step):
    first, *_ = mq.enqueue_many([step.s(), step.s(), step.options(queue=f"{queue}-other").s()])
    question = show(mq, "jobs?state=pending").press("Cancel all")
    first.remove()
    message = question.press("Cancel 3 jobs").message
    assert message == "Cancelled 2 jobs in 2 queues. Skipping 1 job, because it has changed in the meantime."


def test_only_deleting_a_job_on_its_own_page_leads_to_the_list(mq, queue, step):
    job, other = step.enqueue(), step.enqueue()
    question = show(mq, f"job?id={job.id}").press("Delete")
    assert show(mq, f"job?id={other.id}").press("Delete").press("Delete 1 job").address == "/q/jobs"
    mq.run(jobs.claim(queue))
    assert question.press("Delete 1 job").address == f"/q/job?id={job.id}"
    dead_list = "jobs?state=dead"
    dead(mq, "boom")
    assert show(mq, dead_list).press("Delete all").press("Delete 1 job").address == f"/q/{dead_list}"


def test_flow_with_a_deleted_child_offers_no_retry_and_says_why(mq, step):
    top, parent, child = flow(step.s(), [flow(step.s(), [step.s()])]).enqueue()
    child.remove()
    burst(mq)
    page, why = show(mq, f"job?id={parent.id}"), "because a child job was deleted"
    assert ("Retry" in page.buttons, why in page.text) == (False, True)
    for question in (show(mq, f"job?id={top.id}").press("Retry"), show(mq, "jobs?state=dead").press("Retry all")):
        assert (question.status, question.buttons, why in question.text) == (200, [], True)
    forced = Seen(Site(mq), "/q/act?do=retry", {"job": [f"dead {parent.queue} {parent.id} 0"]})
    assert (why in forced.message, "EMQ" in forced.message, "meantime" in forced.message) == (True, False, False)


@pytest.mark.parametrize(("button", "state"), [("Delete", State.ABSENT), ("Cancel", State.DEAD)])
def test_action_on_the_tab_all_covers_a_whole_flow_across_queues(mq, queue, step, button, state):
    members = list(flow(step.options(queue=f"{queue}-other").s(), [flow(step.s(), [step.s(), step.s()])]).enqueue())
    message = show(mq, "jobs").press(f"{button} all").press(f"{button} 4 jobs").message
    burst(mq)
    assert ([job.state() for job in members], "4 jobs in 2 queues" in message) == ([state] * 4, True)


@pytest.mark.slow
def test_selection_and_backfill_work_on_a_cluster(cluster, queue):
    names = [f"{queue}-{n}" for n in range(6)]
    with EchoMQ(cluster.url, default_queue=queue, queues=names) as mq:
        step = mq.job(name="step")(lambda: None)
        mq.enqueue_many(step.options(queue=name).s() for name in names)
        page = show(mq, "jobs")
        question = page.press("Delete selected", job=page.boxes)
        assert question.press("Delete 6 jobs").message == "Deleted 6 jobs in 6 queues."
        step.cron("0 6 * * *", name="sales", paused=True).register()
        form = show(mq, "schedule-info?name=sales").press("Backfill")
        form.press("Preview", **{"from": ["2025-03-01"], "to": ["2025-03-03"]}).press("Send 2 jobs")
        burst(mq)
        assert "2 times: 2 completed." in show(mq, "schedule-info?name=sales").text


def test_child_that_may_fail_is_retried_without_a_question(mq, step):
    _, child = flow(step.s(), [may_fail(step.s())]).enqueue()
    kill_next(mq, "boom")
    assert show(mq, f"job?id={child.id}").press("Retry").message.startswith("1 job will run again")


def test_job_whose_own_id_was_taken_offers_no_retry(mq, step):
    old = step.options(own_id="order-17").enqueue()
    old.cancel()
    step.options(own_id="order-17").enqueue()
    assert "Retry" not in show(mq, f"job?id={old.id}").buttons


def test_question_about_a_group_shows_the_groups_error(mq):
    for order in (17, 18):
        dead(mq, f"order {order} got 503")
    assert "Errororder * got 503" in show(mq, "failures").press("Retry 2 dead").text
