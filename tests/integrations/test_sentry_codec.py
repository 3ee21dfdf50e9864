"""With a codec, Sentry gets no local variables of a job or batch, unless the user asks for them."""

import json

import pytest

from support.subprocesses import python

TASKS = """
import json, logging, os, sentry_sdk
from sentry_sdk.integrations.logging import LoggingIntegration
from echomq import Discard, EchoMQ, Worker, current_job

class ToFile(sentry_sdk.transport.Transport):
    def capture_envelope(self, envelope):
        if (event := envelope.get_event()) is None: return
        with open("events", "a") as file:
            file.write(json.dumps(event) + "\\n")

class Reversed:
    name = "key-1"
    encode = decode = staticmethod(lambda data: data[::-1])

mq = EchoMQ(codec=Reversed() if os.environ["CODEC"] else None, max_attempts=1)
if os.environ["MIDDLEWARE"]:
    from echomq.sentry import Sentry
    mq.middleware(eval(os.environ["MIDDLEWARE"]))
sentry_sdk.init(
    transport=ToFile(),
    auto_enabling_integrations=False,
    attach_stacktrace=True,
    integrations=[LoggingIntegration(event_level=logging.WARNING)],
)

def fail(name):
    logging.getLogger("shop").error(name)
    raise ValueError(name)

@mq.job
def plain(card: str): fail("plain")
@mq.job
async def awaited(card: str): fail("awaited")
@mq.job(process=True)
def in_process(card: str): fail("in_process")
@mq.job
def resumes(card: str):
    current_job().sleep("nap", 0)
    current_job().step("pay", fail, "resumes")
@mq.batch(queue="many", size=1)
def batch(cards: list[str]): fail("batch")
@mq.batch(queue="halved", size=2, wait=60)
def halved(cards: list[str]): raise KeyError
@mq.job
def discards(card: str): raise Discard("discards")

if __name__ == "__main__":
    mq.enqueue_many(job.s("42" * 8) for job in (*mq.jobs.values(), halved))
    Worker(mq, burst=True).run()
    logging.getLogger("shop").error("outside")
"""
NAMES = {"plain", "awaited", "in_process", "resumes", "batch"}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("codec", "middleware", "shows"),
    [
        ("1", "Sentry()", False),
        ("1", "", False),
        ("1", "Sentry(local_variables=True)", True),
        ("", "Sentry()", True),
        ("", "Sentry(local_variables=False)", False),
    ],
)
def test_local_variables_of_jobs(start_server, tmp_path, codec, middleware, shows):
    (tmp_path / "tasks.py").write_text(TASKS)
    done = python("tasks.py", folder=tmp_path, ECHOMQ_URL=start_server().url, CODEC=codec, MIDDLEWARE=middleware)
    assert done.returncode == 0, done.stderr
    *lines, outside = (tmp_path / "events").read_text().splitlines()
    logged, raised, own = {}, {}, []
    for line, event in zip(lines, map(json.loads, lines), strict=True):
        if event.get("logger") == "shop":
            logged[event["logentry"]["message"]] = '"vars"' in line
        elif event.get("logger", "").startswith("echomq"):
            own.append(line)
        elif "exception" in event and event["exception"]["values"][-1]["type"] == "ValueError":
            raised[event["exception"]["values"][-1]["value"]] = '"vars"' in line
    assert logged == dict.fromkeys(NAMES, shows)
    assert raised == (dict.fromkeys(NAMES, shows) if middleware else {})
    assert ['"vars"' in line for line in own if '"type": "KeyError"' in line] == [shows]  # outside any job's scope
    assert '"vars"' not in "".join(line for line in lines if "discards is dead" in line)
    assert ("42" * 8 in "".join(lines), '"vars"' in outside) == (shows, True)
