"""The record of the jobs that a schedule's backfills have sent."""

from __future__ import annotations

from echomq import EchoMQ, State, mint
from echomq.protocol.keys import keys
from echomq.protocol.verbs import backfills


def test_record_keeps_the_newest_entries_for_30_days_and_a_times_last_job_counts(server, queue):
    first, again = {slot_ms: mint() for slot_ms in range(10_000)}, {7: mint(), 5_000: mint()}
    with EchoMQ(server.url) as mq:
        for ids in (first, again):
            mq.run(backfills.record(queue, "sales", ids))
        runs = mq.run(backfills.runs(queue, "sales"))
        assert runs == [(slot_ms, job_id, State.ABSENT) for slot_ms, job_id in (first | again).items()][2:]
        assert 29 < mq.connection().execute("TTL", keys(queue).backfills("sales")) / 86_400 <= 30
        assert mq.run(backfills.runs(queue, "other")) == []
