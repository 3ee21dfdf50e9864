"""The demo's lateness is that of a worker that is running."""

from __future__ import annotations

import pytest

from echomq.cli.demo import run
from echomq.cli.demo.files import list_files
from echomq.cli.demo.records import RecordKind
from echomq.cli.demo.view import silent
from support.embedded import folder


@pytest.mark.slow
def test_demo_schedules_timed_jobs_only_after_its_worker_has_run_a_job(tmp_path, monkeypatch):
    for number in range(20):
        (tmp_path / str(number)).write_text("text")
    timed_before_first_job, poll = [], run._Run._poll

    def checking_poll(demo_run):
        if not demo_run.check.runs[RecordKind.FAILED]:
            inspect = demo_run.demo.mq.inspect
            timed_jobs = inspect.jobs(name=demo_run.demo.hash_file, state="scheduled").count()
            timed_before_first_job.append(timed_jobs + len(inspect.schedules()))
        return poll(demo_run)

    monkeypatch.setattr(run._Run, "_poll", checking_poll)
    monkeypatch.setattr(run, "STALL_S", 600)
    with folder("h") as home:
        report = run.run_demo(list_files(tmp_path), home, silent)
    assert set(timed_before_first_job) == {0}
    assert report.lateness_ms.jobs > run.OCCURRENCES
