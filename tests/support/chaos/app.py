"""The app of a chaos run, and how its jobs write down their runs."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from echomq import EchoMQ, current_job
from support.chaos.journal import Journal
from support.chaos.processes import QUEUES, WORKERS

FOLDER = Path(os.environ["CHAOS_FOLDER"])

journal = Journal(FOLDER)
mq = EchoMQ(os.environ["CHAOS_URL"], queues=[*QUEUES, *WORKERS], imports=["support.chaos.workload"])


@contextmanager
def run(job: str, **facts: object) -> Iterator[None]:
    this = {"id": current_job().id, "attempt": current_job().attempt}
    journal.write("started", **this, job=job, **facts)
    try:
        yield
    except RuntimeError:
        journal.write("failed", **this)
        raise
    journal.write("done", **this)
