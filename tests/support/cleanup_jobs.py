"""Workers whose jobs have `cleanup`, and are interrupted only once they have called `ready()`."""

import signal
from contextlib import contextmanager

from support.subprocesses import NOTING, starting

TASKS = f"""{NOTING}
import socket, subprocess
from echomq import Cancelled, Depends, Discard, Middleware, TimeLimitExceeded, current_job
from echomq.worker.inside_job_process.interrupter import Interrupter

def say(text):
    with (here / "said").open("a") as file:
        file.write(text + "\\n")

def wait_for(name):
    while not (here / name).exists():
        time.sleep(0.01)

def ready():
    (here / "ready").touch()

def request_when_ready(self, *arguments, request=Interrupter.request):
    wait_for("ready")  # so that a short timeout arrives where the test wants it, however busy the machine is
    (here / "ready").unlink()
    request(self, *arguments)

class SoftLimit(Exception): ...

Interrupter.request = request_when_ready
cleans = dict(process=True, cleanup=600, max_attempts=1)
times_out = cleans | dict(timeout=0.01)

@mq.middleware
class Says(Middleware):
    def error(self, job, error):
        say(f"hook {{type(error).__name__}} {{job.will_retry(error)}}")

def hang():
    ready()
    time.sleep(600)
"""


@contextmanager
def starting_workers(folder, server, queue):
    """Yield a function that starts a worker, given the code to append to `TASKS` and the worker's flags."""
    with starting(folder, TASKS, server, queue, signal.SIGINT) as start:
        yield lambda more, *options: start("--pool=2", *options, tasks=TASKS + more)
        (folder / "go").touch()


def said_in(folder):
    """Return the lines that the jobs have passed to `say`."""
    path = folder / "said"
    return path.read_text().splitlines() if path.exists() else []
