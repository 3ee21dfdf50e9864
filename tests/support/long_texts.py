"""Texts far beyond every length limit, which earlier versions could store."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

from echomq.identity.minter import mint
from echomq.protocol.call import Call
from echomq.protocol.keys import keys
from echomq.protocol.verbs import admin, admission, lanes, repeat

LONG = "x" * 1_000_000


def store_long_texts(run: Callable[[Call[Any]], object], queue: str) -> str:
    """Add a job in a paused lane, and a schedule, both with very long names. Return the job's id."""
    job_id, group = mint(), lanes.lane_id(LONG)
    sent = admission.admit(queue, job_id, b"p", group=group)
    run(replace(sent, args=(*sent.args[:5], LONG, 0, "keep", LONG)))
    run(lanes.pause(queue, group))
    run(replace(admin.add_log(queue, job_id, ""), args=(LONG, "")))
    stored = repeat.register(queue, "n", every_ms=10**9, template=b"t", first_run_ms=2**42)
    run(replace(stored, keys=(stored.keys[0], keys(queue).repeat_record(LONG)), args=(LONG, *stored.args[1:])))
    return job_id
