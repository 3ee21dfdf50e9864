"""The model's lanes (protocol §6)."""

from __future__ import annotations

from echomq.protocol.replies import Claimed, Idle, RetryReply
from support.statemachine.model import Rest, Span
from support.statemachine.model_repeat import RepeatModel


class LaneModel(RepeatModel):
    """A queue with lanes."""

    def claim_lane(self, lease_ms: int, *, weighted: bool) -> tuple[list[Claimed], Idle | None]:
        room, why = self.gate(100_000)
        out: list[Claimed] = []

        def share(group: str) -> int:
            return min(self.weights.get(group, 1) if weighted else 1, room)

        if room:
            why = None if self.take_turn(share, self.now + lease_ms, out) else Idle.EMPTY
        self.swept = not out and not (why is Idle.EMPTY and self.pending)
        return out, why

    def pause_lane(self, group: str) -> None:
        with self.moving():
            self.paused_lanes.add(group)

    def resume_lane(self, group: str) -> None:
        with self.moving():
            self.paused_lanes.discard(group)
            self.rests.pop(group, None)

    def pause_lane_for(self, group: str, ends: Span) -> None:
        was = self.rests.get(group, Rest(ends, ends))
        self.rest(group, was.without_job.or_later(ends), was.job, was.ends, failed=was.failed)

    def keep_place(self, job_id: str, *, failed: bool) -> None:
        """A job that was just scheduled goes back to its lane instead, if it has one, and the lane waits for it."""
        if (group := self.rows[job_id].group) is None:
            return
        due = self.schedule.pop(job_id)
        if due.low > self.now.high:
            was = self.rests.get(group, Rest(self.now, self.now))
            if due.low > was.ends.high:
                self.rest(group, was.ends.or_later(self.now), job_id, due, failed=failed)
            else:
                self.pause_lane_for(group, due)
            self.opened = 0
        self.to_place(job_id)

    def retry_in_order(self, job_id: str, token: int, delay_ms: int, most: int) -> RetryReply | str:
        was_active = job_id in self.active
        answer = self.retry(job_id, token, delay_ms, most, b"e")
        if answer is RetryReply.SCHEDULED:
            self.keep_place(job_id, failed=True)
            self.opened *= was_active
        return answer

    def put_off(self, job_id: str, token: int, at: Span, hours: str, *, in_order: bool) -> RetryReply | str | None:
        answer = self.delay(job_id, token, at)
        if answer is None and hours:
            self.rows[job_id].hours = f"{token} {hours}"
        if answer is None and in_order:
            self.keep_place(job_id, failed=False)
        return answer

    def shorten_wait(self, job_id: str, due: Span) -> bool:
        """If a lane waits for the job, shorten that wait to end by `due`."""
        group = self.rows[job_id].group if job_id in self.rows else None
        if group is None or (was := self.wait_for(job_id)) is None:
            return False
        due = Span(min(due.low, was.ends.low), min(due.high, was.ends.high))
        self.rest(group, was.without_job.or_later(self.now), job_id, due, failed=was.failed)
        return True

    def promote(self, batch: int) -> int:
        promoted = RepeatModel.promote(self, batch)
        over = self.past({group: rest.ends for group, rest in self.rests.items()}, batch)
        for group in over:
            with self.moving():
                del self.rests[group]
        return promoted + len(over)

    def limit_lane(self, group: str, most: int | None) -> None:
        with self.moving():
            if most is None:
                self.limits.pop(group, None)
            else:
                self.limits[group] = most

    def reassign(self, job_id: str, group: str) -> int:
        row = self.rows.get(job_id)
        if row is None or row.group is None:
            return -1
        if job_id not in self.lanes.get(row.group, ()):
            return -2
        if row.group == group:
            return 0
        waiting = self.waiting()
        self.leave(job_id)
        row.group = group
        self.to_place(job_id)
        self.opened = max(self.waiting() - waiting, 0)  # a move between two open lanes makes nothing claimable
        return 1
