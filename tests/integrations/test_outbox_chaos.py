"""A short run of support.outbox_chaos, with each of its faults once, finds nothing."""

from __future__ import annotations

from pathlib import Path

import pytest

from support.postgres import find_programs
from support.subprocesses import python


@pytest.mark.chaos
@pytest.mark.extra
@pytest.mark.skipif(find_programs() is None, reason="PostgreSQL is not installed")
def test_every_committed_job_runs_and_no_other_and_each_effect_happens_once() -> None:
    words = ("-m", "support.outbox_chaos", "blocking", "--transactions", "300", "--seed", "1")
    done = python(*words, folder=Path(__file__).parents[1])
    assert done.returncode == 0, done.stdout + done.stderr
    assert "transactions 300, " in done.stdout
