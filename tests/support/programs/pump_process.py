"""A minimal process that fires one queue's schedules and completes the resulting jobs.

    python pump_process.py SOCKET QUEUE [freeze]

Prints a line for every fire, `verdict score next`, and one for every completion, `done id`. With `freeze` it stops
itself (SIGSTOP) between reading a due schedule and firing it, once, after printing `frozen`. It exits when its standard
input is closed.
"""

from __future__ import annotations

import os
import select
import signal
import sys

from echomq.identity.minter import Minter
from echomq.protocol.verbs import jobs, repeat
from support.call_runner import Runner
from support.raw import RawClient


def say(*words: object) -> None:
    """Print a line in one write, so that a kill cannot truncate it."""
    os.write(1, (" ".join(map(str, words)) + "\n").encode())


def main(socket_path: str, queue: str, freeze: bool) -> None:
    """Fire schedules and complete jobs until standard input is closed."""
    runner, minter = Runner(RawClient(socket_path)), Minter()
    say("ready")
    while not select.select([0], [], [], 0.005)[0]:
        for due in runner.run(repeat.due(queue, now_ms=runner.now_ms())):
            if freeze:
                freeze = False
                say("frozen", due.score)
                os.kill(os.getpid(), signal.SIGSTOP)
            fired = runner.run(repeat.fire(queue, due.name, score=due.score, job_id=minter.mint()))
            say(fired.verdict.value, due.score, fired.next_ms)
        for job in runner.run(jobs.claim_many(queue, 10)).jobs:
            runner.run(jobs.complete(queue, job.id, job.attempts))
            say("done", job.id)


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2], "freeze" in sys.argv[3:])
