"""The manual's steps to rotate a codec's key leave nothing that needs the old key, or bring such jobs back."""

from __future__ import annotations

import hmac
import re
from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from echomq import EchoMQ
from support.apps import burst
from support.manual import commands_in, steps
from support.subprocesses import cli

pytestmark = pytest.mark.slow

ADD, PREFER, REGISTER, DROP, WATCH = steps("security.md#encrypting-arguments")


class Signer:
    """A codec that decodes only what its own key has encoded."""

    def __init__(self, name):
        self.name = name

    def encode(self, data):
        return hmac.digest(self.name.encode(), data, "sha256") + data

    def decode(self, data):
        assert data == self.encode(data[32:])
        return data[32:]


CODECS = {"old": Signer("key-1"), "new": Signer("key-2")}


@pytest.fixture
def deploy(server):
    """Returns a function that creates the app with these codecs, as a deploy does."""

    def start(*names):
        mq = apps.enter_context(EchoMQ(server.url, codec=[CODECS[name] for name in names]))
        report = mq.job(name="report")(lambda text: text)
        return SimpleNamespace(mq=mq, report=report, schedule=report.every(hours=1, first_in=3600, name="hourly"))

    with ExitStack() as apps:
        yield start


def codecs_in(step):
    return re.match(r"Deploy `codec=\[(.+?)\]`", step)[1].split(", ")


def take(step, server, *flags):
    [command] = commands_in(step)
    done = cli(*command, *flags, ECHOMQ_URL=server.url)
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_jobs_and_a_schedule_run_through_every_step_and_without_the_old_key(deploy, server):
    previous = deploy("old")
    previous.schedule.register("scheduled")
    for step in (ADD, PREFER):  # during a deploy, each version runs the other's jobs
        current = deploy(*codecs_in(step))
        for sender, worker in ((previous, current), (current, previous)):
            job = sender.report.enqueue("sent")
            burst(worker.mq)
            assert job.get(0) == "sent"
        previous = current

    assert "key-1" in take(REGISTER, server)
    assert REGISTER.startswith("Call `register()` again")
    current.schedule.register("scheduled")
    assert "key-1" not in take(REGISTER, server)

    assert DROP.startswith("Drop `old`")
    current = deploy("new")
    job = current.schedule.run_now()
    burst(current.mq)
    assert job.get(0) == "scheduled"
    assert "report" not in take(WATCH, server)


def test_last_step_finds_and_retries_the_jobs_of_a_key_that_was_dropped_too_early(deploy, server):
    first, last = deploy("old"), deploy("new")
    sent = first.mq.enqueue_many(first.report.s(str(number)) for number in range(10))
    burst(last.mq, unknown_patience=0)
    listed = take(WATCH, server)
    assert all(job.id in listed for job in sent)

    take(WATCH, server, re.search(r"repeat the command with\s+`(.+?)`", WATCH)[1], "--yes")
    burst(deploy("new", "old").mq)
    assert [last.mq.handle(job.id).state() for job in sent] == ["completed"] * 10
