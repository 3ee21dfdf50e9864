"""What the form of a signal refuses, and what it keeps to itself."""

from __future__ import annotations

import logging
from urllib.parse import urlencode

import pytest

from echomq import EchoMQ
from echomq.dashboard.site import Site
from support.pages import Seen, show
from support.waiting_shop import NAME, PAYMENT, VALUE, Reversing, orders, result_of


@pytest.fixture
def mq(server, queue):
    with EchoMQ(server.url, default_queue=queue, codec=Reversing()) as mq:
        yield mq


def post(mq, job, path="ask", form=None, *, may_write=True, **more):
    query = urlencode({"do": "signal", "queue": job.queue, "id": job.id, "signal": NAME} | more)
    return Seen(Site(mq), f"/q/{path}?{query}", form or {}, may_write=may_write)


def test_invalid_signal_value_can_be_corrected_and_values_are_not_logged(mq, caplog):
    caplog.set_level(logging.INFO, "echomq.dashboard")
    (job,) = orders(mq, "signal")
    wrong = post(mq, job).press("Send the signal", json=['{"card": "<i>4111</i>"}'])
    assert (wrong.status, "The value must be" in wrong.text, "i" in wrong.names) == (400, True, False)
    assert "<i>4111</i>" in wrong.text
    assert not any("4111" in url for _, url, _ in wrong.controls)
    assert f"Sent the signal {NAME} to the job {job.id}" in wrong.press("Send the signal", json=[VALUE]).text
    again = wrong.press("Send the signal", json=[VALUE])
    assert (again.status, "has already received that signal" in again.text) == (400, True)
    assert ("ran the action signal" in caplog.text, "<i>4111" in caplog.text) == (True, False)
    assert result_of(mq, job) == PAYMENT


def test_signal_is_refused_if_the_job_was_cancelled_while_its_form_was_open(mq):
    (job,) = orders(mq, "signal")
    form = show(mq, f"job?id={job.id}").press("Send the signal")
    job.cancel()
    refusal = form.press("Send the signal", json=[VALUE])
    assert (refusal.message, "it is dead, so retry it first" in refusal.text) == ("", True)
    assert refusal.press("Go back").address == f"/q/job?id={job.id}"
    job.retry()
    assert job.info().waits_for == f"signal:{NAME}"


def test_signal_is_refused_without_write_access_or_codec_or_with_its_value_in_the_url(mq, server):
    (job,) = orders(mq, "signal")
    assert post(mq, job, "act", {"json": [VALUE]}, may_write=False).status == 403
    assert post(mq, job, "act", json=VALUE).status == 400
    with EchoMQ(server.url) as bare:
        assert "codec 'reversed'" in post(bare, job, "act", {"json": [VALUE]}).text
    assert "The value is not checked" in post(mq, job, signal="misspelt").text
    assert job.info().waits_for == f"signal:{NAME}"


def test_invalid_waits_for_parameter_returns_400_and_a_long_list_of_waits_is_shortened(mq):
    orders(mq, *(f"nap:{n}" for n in range(6)))
    page = show(mq, "jobs?waits_for=paid")
    assert (page.status, "signal:paid" in page.text) == (400, True)
    assert "nap:3 1, and 2 more)" in show(mq, "jobs?state=scheduled").text


def test_delete_skips_jobs_if_the_text_filter_matches_only_what_they_wait_for(mq):
    unpaid, _ = orders(mq, "signal", "nap")
    unwanted = mq.remote("mail_settled").enqueue()
    address = "/q/ask?do=remove&text=settled"
    question = Seen(Site(mq), address, {}, may_write=True)
    assert "Skipping 1 job where the text matches only the name of a wait" in question.text
    question.press("Delete 1 job")
    assert (unpaid.state(), unwanted.state()) == ("scheduled", "absent")
    again = Seen(Site(mq), address, {}, may_write=True)
    assert ("Skipping 1 job" in again.text, "Nothing to do" in again.text) == (True, True)
