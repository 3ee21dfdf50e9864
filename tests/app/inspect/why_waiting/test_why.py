"""The reasons why a job waits: as the public text, on the dashboard, and in a list of jobs."""

from __future__ import annotations

import dataclasses
import pickle
import re

import pytest

from echomq import EchoMQ, mint
from echomq.app.inspect.values import as_json
from echomq.cli import job_rows
from echomq.protocol.views import job_view
from support.apps import burst
from support.pages import show
from support.waiting_shop import orders

NAME = "a; b until 2026-01-01 00:00:00 UTC, in c"
UTC_TIME = r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d UTC"


@pytest.fixture
def mq(server, queue):
    with EchoMQ(server.url, default_queue=queue) as mq:
        yield mq


def terminal_row(mq, job, capsys):
    found = mq.run(job_view.jobs(job.queue, [job.id]))
    job_rows.show(mq.connection(), job.queue, found, ["why it waits"], {}, "", payload=False, json=False)
    return capsys.readouterr().out.splitlines()[1].strip()


def test_lane_name_that_looks_like_a_reason_is_shown_unchanged(mq, capsys):
    job = mq.remote("send").options(lane=NAME).enqueue()
    mq.lane(NAME).pause(3_600)
    reasons = f"worker is alive; lane {NAME} is paused"
    for why in (job.info().why, mq.queue(job.queue).info().why):
        assert re.fullmatch(f"no {reasons} until {UTC_TIME}", why)
    assert f"no {reasons} until " in terminal_row(mq, job, capsys)
    for path in ("", "queue-info", "jobs", f"job?id={job.id}"):
        assert re.search(f"{reasons}(?! until)", show(mq, path).text), path


def test_wait_name_that_looks_like_a_reason_is_shown_unchanged(mq, capsys):
    (job,) = orders(mq, NAME)
    sleeps = re.escape(f"sleeps ({NAME})")
    assert re.fullmatch(f"it {sleeps} until {UTC_TIME}, in [\\dhd ]+; no worker is alive", job.info().why)
    assert re.search(f"It {sleeps} for [\\dhd ]+; no worker is alive", show(mq, f"job?id={job.id}").text)
    assert terminal_row(mq, job, capsys) == f"it sleeps ({NAME}); no worker is alive"
    assert f"it sleeps ({NAME}); no worker is alive" in show(mq, "jobs").text


def test_last_runs_of_a_schedule_show_reasons_without_utc_times(mq):
    @mq.job(name="book", lane=NAME)
    def book(): ...

    book.every(hours=1, name="hourly", first_in=0).register()
    mq.lane(NAME).pause(3_600)
    while mq.schedule("hourly").info().last_id is None:
        burst(mq)
    assert re.search(f"lane {NAME} is paused(?! until)", show(mq, "schedule-info?name=hourly").text)


def test_job_id_in_a_name_does_not_become_a_link(mq):
    other = mint()
    (job,) = orders(mq, f"after job {other}")
    page = show(mq, f"job?id={job.id}")
    assert f"It sleeps (after job {other})" in page.text
    assert not any(other in url for _, url, _ in page.controls)


def test_public_values_hold_only_the_text_of_their_reasons(mq):
    job = mq.remote("send").after(hours=1).enqueue()
    for info in (job.info(), mq.queue(job.queue).info()):
        rebuilt = type(info)(**{field.name: getattr(info, field.name) for field in dataclasses.fields(info)})
        assert type(info.why) is str
        for view in (repr, dataclasses.asdict, as_json, pickle.dumps):
            assert view(info) == view(rebuilt)
        assert info == rebuilt == pickle.loads(pickle.dumps(info))
        assert rebuilt.internal_explanation.without_utc == info.why
