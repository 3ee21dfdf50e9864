"""A queue on which every action of the dashboard has a button, and the way to each."""

from __future__ import annotations

from typing import NamedTuple

from echomq import EchoMQ
from support.apps import burst
from support.waiting_shop import VALUE, orders


class Way(NamedTuple):
    """A page, the buttons to press, and valid texts for the form's fields. The message names `subject`."""

    page: str
    buttons: list[str]
    subject: str
    typed: dict[str, str] | None = None


def ways(mq: EchoMQ) -> dict[str, Way]:
    """Fill the app's default queue, and return a way for each action. All work in this order."""
    queue = mq.default_queue
    (waiting,) = orders(mq, "signal")
    job = mq.job(name="divide", max_attempts=1, keep_info=True)(lambda by: 1 / by)
    completed, failed, copied, deleted = (job.enqueue(by).id for by in (1, 0, 0, 0))
    burst(mq)
    promoted, cancelled, moved = (job.after(hours=1).enqueue(1).id for _ in range(3))
    job.options(lane="globex").enqueue(1)
    job.cron("0 3 * * *", name="nightly").register(1)
    schedule, lanes = "schedule-info?name=nightly", "lanes?lane=globex"
    of_lane, of_schedule = f"the lane globex of {queue}", f"the schedule nightly of {queue}"

    def of_job(job_id: str, *buttons: str, **typed: str) -> Way:
        return Way(f"job?id={job_id}", list(buttons), job_id, typed)

    return {
        "retry": of_job(failed, "Retry"),
        "promote": of_job(promoted, "Run now"),
        "remove": of_job(deleted, "Delete", "Delete 1 job"),
        "cancel": of_job(cancelled, "Cancel", "Cancel 1 job"),
        "resend": of_job(completed, "Send again", "Send 1 job again"),
        "copy": of_job(copied, "Edit and run a copy", "Run the copy", call='{"args": [2]}'),
        "signal": of_job(waiting.id, "Send the signal", "Send the signal", json=VALUE),
        "reschedule": of_job(moved, "Reschedule", "Reschedule", when="in 1h 30m"),
        "pause-queue": Way("queue-info", ["Pause"], f"the queue {queue}"),
        "resume-queue": Way("queue-info", ["Resume"], f"the queue {queue}"),
        "set-queue": Way("queue-info", ["Change", "Set the limit"], f"the queue {queue}", {"value": "10,000"}),
        "pause-lane": Way(lanes, ["Pause"], of_lane),
        "resume-lane": Way(lanes, ["Resume"], of_lane),
        "limit-lane": Way(lanes, ["Limit", "Set the limit"], of_lane, {"limit": "1,000"}),
        "rate-lane": Way(lanes, ["Rate", "Set the rate"], of_lane, {"rate": "10/1s"}),
        "pause_for-lane": Way(lanes, ["Pause for…", "Pause the lane"], of_lane, {"span": "1h 30m"}),
        "pause-schedule": Way(schedule, ["Pause"], of_schedule),
        "resume-schedule": Way(schedule, ["Resume"], of_schedule),
        "run-schedule": Way(schedule, ["Run now", "Run it now"], of_schedule),
        "backfill-schedule": Way(
            schedule, ["Backfill", "Preview", "Send 2 jobs"], of_schedule, {"from": "2025-03-01", "to": "2025-03-03"}
        ),
    }
