"""The manual's steps to move to another server copy the right source, also beside a leftover `.echomq`."""

from __future__ import annotations

import json
import re

import pytest

from echomq import EchoMQ
from support import embedded
from support.apps import burst
from support.manual import commands_in, steps
from support.subprocesses import cli

pytestmark = pytest.mark.slow

_, COPY, SWITCH, CHECK = steps("moving.md#moving-to-another-server")


def send(mq, count):
    with mq:
        mq.enqueue_many(mq.remote("double", queue="mail").s(number) for number in range(count))


@pytest.mark.parametrize("source", ["a server", pytest.param("another folder", marks=pytest.mark.release)])
def test_source_is_copied_instead_of_a_leftover_folder(source, server, start_server, monkeypatch):
    monkeypatch.setenv("ECHOMQ_IDLE_SECONDS", embedded.IDLE)
    with embedded.folder(".echomq") as leftover, embedded.folder() as home:
        send(EchoMQ(home=leftover), 1)
        location = start_server().url if source == "a server" else str(home)
        send(EchoMQ(location) if source == "a server" else EchoMQ(home=home), 100)

        flag = re.search(rf"{source} with\s+`(.+?)`", COPY)[1]
        [copy] = commands_in(COPY, **{"valkey://localhost:6379/0": server.url})
        copied = cli(*copy, flag, location, folder=leftover.parent)
        assert copied.returncode == 0, copied.stderr
        variable = re.match("Set `(.+?)` to the new server", SWITCH)[1]
        [check] = commands_in(CHECK)
        shown = cli(*check, "--json", folder=leftover.parent, **{variable: server.url})

    assert [(queue["queue"], queue["pending"]) for queue in json.loads(shown.stdout)["queues"]] == [("mail", 100)]
    with EchoMQ(server.url) as mq:
        ran = []
        mq.job(name="double", queue="mail")(lambda number: ran.append(number))
        burst(mq)
    assert sorted(ran) == list(range(100))
