"""A short run of support.outbox_chaos, with each of its faults once, finds nothing."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from support.postgres import find_programs


@pytest.mark.chaos
@pytest.mark.extra
@pytest.mark.deadline(300)
@pytest.mark.skipif(find_programs() is None, reason="PostgreSQL is not installed")
def test_under_faults_only_committed_jobs_run_and_each_effect_happens_once() -> None:
    words = (sys.executable, "-m", "support.outbox_chaos", "blocking", "--transactions", "120", "--seed", "1")
    done = subprocess.run(words, cwd=Path(__file__).parents[1], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "transactions 120, " in done.stdout
