"""`echomq waits`, `echomq jobs --waits-for` and `echomq signal`."""

from __future__ import annotations

import re
import sys
from types import ModuleType

import pytest

from echomq import EchoMQ, current_job
from echomq.protocol.verbs import memo
from support.apps import burst
from support.waiting_shop import NAME, PAYMENT, SETTLED, VALUE, Reversing, orders, result_of

APP = ("--app", "waiting_app:mq")
FIRST = "<u>order-0"


@pytest.fixture
def app(queue, monkeypatch):
    """Make the app that `APP` names."""

    def app(url, **options):
        mq = EchoMQ(url, default_queue=queue, **options)
        module = ModuleType("waiting_app")
        module.mq = mq
        monkeypatch.setitem(sys.modules, "waiting_app", module)
        return mq

    return app


@pytest.fixture
def mq(app, server):
    with app(server.url) as mq:
        yield mq


def test_waits_are_counted_listed_and_cancelled(run_cli, mq, queue):
    unpaid, *_ = orders(mq, "signal", "nap:1", "nap:2", "nap:2", "retry")
    _, row, summary = run_cli("waits", "-n", "1").lines
    assert row.split() == [queue, "order", "sleep:nap:2", "2"]
    assert summary == "listed 1 of 3 waits; signal: 1 job; sleep: 3 jobs"
    assert "increase --scan" in run_cli("waits", "--scan", "1", "--json").json["warnings"][0]
    listed = run_cli("jobs", "--waits-for", "signal", "--json").json["jobs"]
    assert [(job["id"], job["waits_for"]) for job in listed] == [(unpaid.id, f"signal:{NAME}")]
    assert run_cli("jobs", "--waits-for", "", "--cancel", "--yes").code == 2
    cancelled = run_cli("jobs", "--waits-for", "sleep", "--cancel", answer="y")
    assert ("waiting for 'sleep'" in cancelled.err, cancelled.lines) == (True, ["3 jobs cancelled"])


def test_remove_skips_jobs_if_the_text_filter_matches_only_what_they_wait_for(run_cli, mq):
    orders(mq, "nap:1", "nap:2")
    remove = ("jobs", "--text", "sleep", "--remove", "--yes")
    answer = run_cli(*remove, "--json")
    assert answer.json["jobs"] == 0
    assert re.search(r"Skipping 2 jobs .* --waits-for", answer.err)
    assert run_cli(*remove, "--waits-for", "sleep", "--json").json["jobs"] == 2


def test_jobs_table_shows_the_due_time_once_and_excludes_wakeups_from_attempts(run_cli, mq, queue):
    jobs = orders(mq, "signal", "retry")
    rows = {cells[0]: cells for cells in (re.split(" {2,}", line) for line in run_cli("jobs", queue).lines)}
    waiting, retrying = (dict(zip(rows["ID"], rows[job.id], strict=True)) for job in jobs)
    assert (waiting["STATE"], waiting["ATTEMPTS"], waiting["DUE"][:3]) == ("scheduled", "1", "in ")
    assert waiting["WHY IT WAITS"] == f"it waits for signal {NAME}; no worker is alive"
    assert (retrying["STATE"], retrying["ATTEMPTS"], retrying["WHY IT WAITS"]) == (
        "retrying",
        "1",
        "no worker is alive",
    )
    assert [job["attempts"] for job in run_cli("jobs", "--json").json["jobs"]] == [2, 2]


def test_signal_value_is_type_checked_and_a_second_signal_is_refused(run_cli, mq):
    (job,) = orders(mq, "signal")
    for value, why in (
        ("4111", "must be Payment (an object with card, day)"),
        ('{"card": "x", "day": "4111"}', "$.day"),
        ("card 4111", "JSON is malformed"),
        ("null", "send true"),
    ):
        refused = run_cli("signal", FIRST, NAME, value, *APP)
        assert (refused.code, why in refused.err, "4111" in refused.err) == (2, True, False)
    sent = run_cli("signal", FIRST, NAME, VALUE, *APP, "--json").json
    assert (sent["id"], sent["checked"], sent["awaited"]) == (job.id, True, True)
    again = run_cli("signal", job.id, NAME, VALUE, *APP)
    assert (again.code, "has already received that signal" in again.err) == (1, True)
    assert result_of(mq, job) == PAYMENT
    assert "has completed" in run_cli("signal", job.id, NAME, VALUE, *APP).err


def test_a_signal_of_an_unknown_type_needs_confirmation(run_cli, mq, queue):
    (job,) = orders(mq, "signal")
    asked = run_cli("signal", FIRST, "misspelt", "1")
    assert (asked.code, "is not checked" in asked.err, f"this signal: it waits for signal {NAME}" in asked.err) == (
        1,
        True,
        True,
    )
    assert run_cli("signal", FIRST, "misspelt", "1", "--json").code == 2
    assert mq.run(memo.get(queue, job.id, "signal:misspelt")) is None
    assert run_cli("signal", FIRST, "misspelt", "1", answer="y").code == 0
    assert mq.run(memo.get(queue, job.id, "signal:misspelt")) == b"1"


def test_signal_after_the_receive_timeout_exits_1(run_cli, mq):
    @mq.job(name="impatient")
    def impatient() -> None:
        current_job().receive(SETTLED, timeout=0)
        current_job().sleep("rest", days=1)

    job = impatient.enqueue()
    while job.info().waits_for != "sleep:rest":
        burst(mq)
    late = run_cli("signal", job.id, NAME, VALUE, *APP)
    assert (late.code, "has timed out" in late.err) == (1, True)


def test_signal_is_encoded_with_the_app_codec_and_refused_without_it(run_cli, app, server, queue):
    with app(server.url, codec=Reversing()) as mq:
        typed, from_python = orders(mq, "signal", "signal")
        refused = run_cli("signal", FIRST, NAME, VALUE, "--yes")
        assert (refused.code, "codec 'reversed'" in refused.err) == (2, True)
        assert run_cli("signal", FIRST, NAME, VALUE, *APP).code == 0
        from_python.signal(SETTLED, PAYMENT)
        assert len({mq.run(memo.get(queue, job.id, f"signal:{NAME}")) for job in (typed, from_python)}) == 1
        assert result_of(mq, typed) == PAYMENT


def test_a_signal_reaches_a_job_in_a_cluster(run_cli, app, cluster):
    with app(cluster.url) as mq:
        (job,) = orders(mq, "signal")
        assert run_cli("waits", *APP, "--json").json["total"] == 1
        assert run_cli("signal", FIRST, NAME, VALUE, *APP).code == 0
        assert result_of(mq, job) == PAYMENT
