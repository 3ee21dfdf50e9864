"""The manual's steps to rotate a password keep replicas in sync, also if their start commands have the password.

`tests/worker/test_worker_passwords.py` follows the same steps with workers on a single server.
"""

from __future__ import annotations

import re

import pytest

from echomq import EchoMQ
from support.manual import steps
from support.servers import wait_until
from support.subprocesses import cli

pytestmark = pytest.mark.slow

*CHANGES, CHECK = steps("servers.md#passwords-and-tokens")


@pytest.fixture(params=["sentinel", pytest.param("cluster", marks=pytest.mark.release)])
def servers(request, start_sentinels, start_cluster):
    """A primary and a replica, whose start commands have `--requirepass old` and `--masterauth old`."""
    settings = {"password": "old", "options": ["--masterauth", "old"], "replicas": 1}
    if request.param == "sentinel":
        return start_sentinels(sentinels=1, **settings)
    return start_cluster(shards=1, **settings)


def rotate(servers, *, flags):
    """Take all steps but the last. `flags` are those that the reader finds in the start commands."""
    for step in CHANGES:
        for command in re.findall("`([A-Z]+ .*?)`", step):
            words = command.replace(" name", " default").replace("mymaster", "main").split()
            for node in getattr(servers, "sentinels", []) if words[0] == "SENTINEL" else servers.nodes:
                node.execute(*words)
                if ">new" in words:
                    node.password = servers.password = "new"  # for this test's own connections
        if "start command" in step:
            for node in servers.nodes:
                for flag in flags:
                    node._options[node._options.index(flag) + 1] = "new"


def begin_check(replica):
    """Begin the last step, and return a function that tells whether its check passes."""
    assert CHECK.startswith("Restart a replica")
    replica.restart()
    command, expected = re.findall("`(.+?)`", CHECK)
    return lambda: expected in replica.execute(*command.split()).decode().split()


def test_failover_after_a_rotation_and_a_restart_keeps_every_job(servers):
    primary, replica = servers.nodes
    rotate(servers, flags=["--requirepass", "--masterauth"])
    wait_until(begin_check(replica), what=CHECK)
    with EchoMQ(servers.url) as mq:
        sent = mq.enqueue_many(mq.remote("mail").after(hours=1).s(number) for number in range(100))
        servers.wait_healthy()
        servers.wait_replicated()
        assert servers.fail_over(primary) is replica
        assert primary.follows(replica)
        assert [job.state() for job in sent] == ["scheduled"] * 100


def test_last_step_and_health_reveal_a_start_command_that_still_has_the_old_password(servers):
    primary, replica = servers.nodes
    rotate(servers, flags=["--requirepass"])
    earlier_log = replica.log
    check_passes = begin_check(replica)
    wait_until(lambda: "WRONGPASS" in replica.log.removeprefix(earlier_log), what="the replica's refused login")
    assert not check_passes()
    wait_until(lambda: primary.info()["connected_slaves"] == "0")
    health = cli("health", "--url", servers.url)
    assert health.returncode == 0
    assert "no replica in sync" in health.stderr
