"""`echomq jobs` changes only the jobs that its user meant, also if jobs change while its question is open."""

from __future__ import annotations

import re

import pytest

from echomq import EchoMQ, State, flow, jobs
from support.apps import burst
from support.manual import DOCS
from support.outage_scenes import PAID, DeadJobs, Orders
from support.resuming_order import waiting_order


@pytest.fixture
def mq(server, queue):
    with EchoMQ(server.url, default_queue=queue) as app:
        yield app


@pytest.fixture
def confirmed(run_cli):
    """Run `echomq jobs`, call `meanwhile` during its question, answer yes, and return its report."""
    return lambda words, meanwhile: run_cli("jobs", *words.split(), answer="y\n", meanwhile=meanwhile).lines[-1]


def test_now_keeps_a_wait_that_began_during_the_question(confirmed, mq):
    orders = Orders(mq)
    recovers, _ = orders.retrying("recovers", "rests")
    report = confirmed("--state scheduled --now", lambda: orders.recover(recovers))
    burst(mq)
    assert (report, orders.timed_out) == ("1 job moved up to run now; 1 skipped (state changed)", [])


@pytest.mark.parametrize("states", ["--state retrying", "--state retrying --state pending"])
def test_cancel_skips_jobs_that_stopped_retrying_during_the_question(confirmed, mq, states):
    orders = Orders(mq)
    recovers, dies, fails_again = orders.retrying("recovers", "dies", "fails again")
    orders.run(dies)
    report = confirmed(f"{states} --cancel", lambda: (orders.recover(recovers), orders.run(dies, fails_again)))
    assert report == "1 job cancelled; 2 skipped (state changed)"
    assert (recovers.info().waits_for, fails_again.info().error) == ("signal:paid", "cancelled")


@pytest.mark.parametrize(("state", "options"), [("scheduled", {}), ("lane", {"lane": "a", "lane_ordered": True})])
def test_cancel_reaches_a_recovered_job_that_was_also_chosen_by_its_state(confirmed, mq, state, options):
    orders = Orders(mq, **options)
    (job,) = orders.retrying("recovers")
    assert confirmed(f"--state retrying --state {state} --cancel", lambda: orders.recover(job)) == "1 job cancelled"


def test_cancel_skips_a_job_whose_signal_came_during_the_question(confirmed, mq):
    orders = Orders(mq)
    paid, unpaid = orders.retrying("paid", "unpaid")
    orders.recover(paid, unpaid)
    report = confirmed("--waits-for signal:paid --cancel", lambda: paid.signal(PAID, 1))
    burst(mq)
    assert (report[:5], paid.state(), unpaid.state()) == ("1 job", State.COMPLETED, State.DEAD)


def test_cancel_withdraws_a_job_that_failed_during_the_question_and_skips_a_cancelled_one(confirmed, mq):
    later = mq.job(name="later", max_attempts=1)(lambda: 1 / 0).after(hours=1)
    dies, withdrawn, comes_due = (later.enqueue() for _ in range(3))
    report = confirmed(
        "--state scheduled --cancel", lambda: (dies.promote(), burst(mq), withdrawn.cancel(), comes_due.promote())
    )
    assert (report, comes_due.state()) == ("2 jobs cancelled; 1 skipped (state changed)", State.DEAD)
    assert dies.info().error.startswith("cancelled, after ZeroDivisionError")


def test_cancel_counts_a_parent_that_died_of_its_child_in_the_meantime(confirmed, mq):
    step = mq.job(name="step", max_attempts=1)(lambda: 1 / 0)
    flow(step.s(), [step.after(days=7).s()]).enqueue()
    flow(step.s(), [step.s()]).enqueue()
    report = confirmed("--state scheduled --state awaiting_children --cancel", lambda: burst(mq))
    assert report == "3 jobs cancelled"


def test_state_dead_retries_no_withdrawn_work_and_says_how_to_run_it(run_cli, mq):
    scene = DeadJobs(mq)
    done = run_cli("jobs", "--state", "dead", "--retry", answer="y\n")
    assert all(text in done.err for text in ("Skipping 7 jobs", "--error cancelled", "(3 dead)? [y/N]"))
    assert (done.lines[-1], scene.work()) == ("3 jobs retried", DeadJobs.FAILED)


def test_question_counts_the_withdrawn_work_that_the_error_filter_selects(run_cli, mq):
    scene = DeadJobs(mq)
    done = run_cli("jobs", "--error", "checkout", "--retry", answer="y\n")
    assert "includes 1 job of cancelled or expired work" in done.err
    assert scene.work() == ("cancelled",)


def test_retry_with_most_brings_back_a_flow_with_several_cancelled_jobs(run_cli, mq):
    step = mq.job(name="step")(lambda: None)
    parent, *children = flow(step.s(), [step.s(), step.s()]).enqueue()
    for child in children:
        child.cancel("outage")
    run_cli("jobs", "--error", "outage", "--retry", "--most", "1", answer="y\n")
    assert parent.state() is State.AWAITING_CHILDREN


def test_question_before_a_removal_names_the_states_and_no_effects_of_other_actions(run_cli, mq):
    DeadJobs(mq)
    waiting_order(mq, "sleep")
    asked = run_cli("jobs", "--state", "failed", "--state", "scheduled", "--remove", answer="n\n").err
    assert "(1 scheduled, 6 failed)? [y/N]" in asked


def test_question_before_now_does_not_count_a_gather_among_the_waits_that_end(run_cli, mq):
    waiting_order(mq, "gather")
    assert "now? [y/N]" in run_cli("jobs", "--waits-for", "gather", "--now", answer="n\n").err


def test_retry_counts_the_jobs_that_cannot_run_again(run_cli, mq):
    step = mq.job(name="step")(lambda: None)
    _, child = flow(step.s(), [step.s()]).enqueue()
    child.remove()
    assert "1 job that cannot run again" in run_cli("jobs", "--retry", answer="n\n").err


def test_state_failed_retries_no_withdrawn_work_and_says_how_many_it_skips(run_cli, mq):
    scene = DeadJobs(mq)
    done = run_cli("jobs", "--state", "failed", "--retry", answer="y\n")
    assert all(text in done.err for text in ("Skipping 3 jobs", "(3 failed)? [y/N]"))
    assert (done.lines[-1], scene.work()) == ("3 jobs retried", DeadJobs.FAILED)


def test_state_failed_combines_with_other_states(run_cli, mq, queue):
    DeadJobs(mq).send.enqueue("retrying")
    job = mq.run(jobs.claim(queue))
    mq.run(jobs.retry(queue, job.id, job.token, delay_ms=3_600_000, max_attempts=2, error="expired: a certificate"))

    def count(*states):
        return len(run_cli("jobs", *(f"--state={state}" for state in states), "--json").json["jobs"])

    assert [count("failed"), count("failed", "dead"), count("failed", "scheduled")] == [6, 10, 7]
    assert run_cli("jobs", "--state", "failed", "--remove", answer="y\n").lines[-1] == "6 jobs removed"


@pytest.mark.parametrize("option", ["--state=failed", "--state=retrying", "--since=1h", "--waits-for=sleep"])
def test_listing_says_how_many_jobs_it_examined_only_if_it_filters(run_cli, shop, option):
    shop.later()
    assert "examined" in run_cli("jobs", option).out
    assert "examined" not in run_cli("jobs", "--state", "scheduled").out


def test_repeating_a_retry_with_most_gets_past_the_skipped_jobs(run_cli, mq):
    scene = DeadJobs(mq)
    words = ("jobs", "--state", "failed", "--retry", "--most", "1", "--yes")
    reports = [run_cli(*words) for _ in range(3)]
    assert [report.lines[0][:5] for report in reports] == ["1 job", "1 job", "0 job"]
    assert ["stopped at --most" in report.err for report in reports] == [True, True, False]
    assert scene.work() == DeadJobs.FAILED


def test_retry_with_most_searches_no_further_if_it_skips_nothing(run_cli, mq):
    fail = mq.job(name="fail", max_attempts=1)(lambda: 1 / 0)
    fail.enqueue()
    flow(fail.s(), [fail.s()]).enqueue().job.cancel()
    burst(mq)
    done = run_cli("jobs", "--state", "failed", "--retry", "--most", "1", "--yes")
    assert (done.lines, "Skipping" in done.err) == (["1 job retried"], False)


@pytest.mark.parametrize("state", ["failed", "dead"])
def test_retry_skips_a_flow_whose_job_was_cancelled_during_the_question(confirmed, mq, state):
    fail = mq.job(name="fail", max_attempts=1)(lambda: 1 / 0)
    *_, sibling = flow(fail.s(), [fail.s(), fail.after(days=7).s()]).enqueue()
    burst(mq)
    assert confirmed(f"--state {state} --retry", sibling.cancel).startswith("0 jobs retried; 2 skipped")


def test_manuals_commands_bring_back_given_up_jobs_but_not_those_that_the_app_cancelled(run_cli, server):
    page = (DOCS / "troubleshooting.md").read_text()
    give_up = re.search(r"^echomq (jobs mail --state retrying --cancel.*)", page, re.MULTILINE)[1]
    bring_back = re.search(r"`echomq (jobs mail --state dead [^`]*--retry)`", page)[1]
    with EchoMQ(server.url, default_queue="mail") as mq:
        orders = Orders(mq)
        (given_up,) = orders.retrying("given up")
        reminder = orders.order.after(days=7).enqueue("reminder")
        reminder.cancel()
        for command, state in ((give_up, State.DEAD), (bring_back, State.PENDING)):
            assert run_cli(*command.split(), "--yes").code == 0
            assert (given_up.state(), reminder.state()) == (state, State.DEAD)
