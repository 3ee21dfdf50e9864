"""Replies that only newer servers and hosted services give. A proxy imitates them in front of a real server."""

import asyncio

import pytest

from echomq import EchoMQ, jobs, mint
from echomq.errors import ReplicationError, ServerFullError
from echomq.wire import in_sync, replication
from support.apps import burst
from support.pages import show
from support.proxy import Proxy
from support.replica_scenes import PATIENT, calls_of, has
from support.subprocesses import cli

OOM = b"OOM command not allowed when used memory > 'maxmemory'."
AZURE = b"role:master\r\nconnected_slaves:1\r\nslave0:ip=0.0.0.0,port=0,state=online,offset=0,lag=0\r\n"


def answering(command, reply, *, is_error=False):
    """Return a proxy's `rewrite` that gives this reply to a command of two words."""
    script = b"#!lua flags=allow-oom\nreturn " + (b"{err=ARGV[1]}" if is_error else b"ARGV[1]")
    return lambda words: [b"EVAL", script, b"0", reply] if b" ".join(words[:2]) == command else words


@pytest.mark.slow
def test_workers_and_commands_empty_a_full_server_that_refuses_to_load_scripts(start_server):
    server, runs = start_server(), []
    with (
        Proxy(server, rewrite=answering(b"SCRIPT LOAD", OOM, is_error=True)) as proxy,
        EchoMQ(proxy.url + PATIENT) as mq,
        server.client() as client,
    ):
        note = mq.job(name="note")(lambda number: runs.append(number))
        mq.enqueue_many(note.s(number) for number in range(30))
        mq.run(jobs.enqueue("other", mint(), b""))
        client.execute_all([("CONFIG", "SET", "maxmemory", 1), ("SCRIPT", "FLUSH")])
        for send in (lambda: note.enqueue(30), lambda: asyncio.run(note.aenqueue(30))):
            with pytest.raises(ServerFullError):
                send()
        for words in (["pause", "other"], ["obliterate", "other", "--yes"]):
            assert cli(*words, "--url", proxy.url).returncode == 0
        burst(mq)
        assert (sorted(runs), client.execute("KEYS", "emq:{other}*")) == (list(range(30)), [])


@pytest.mark.slow
def test_first_send_waits_for_a_replica_that_is_listed_without_an_offset(start_sentinels, queue, monkeypatch):
    monkeypatch.setattr(in_sync, "_TRIAL_S", 10)
    primary, replica = start_sentinels(sentinels=0).nodes
    with Proxy(primary, rewrite=answering(b"INFO replication", AZURE)) as proxy, EchoMQ(proxy.url + PATIENT) as mq:
        job = mq.remote("mail", queue=queue).enqueue()
        assert (calls_of("wait", primary), has(replica, queue, job.id)) == (1, True)


def test_floor_holds_on_a_service_that_refuses_info_in_its_own_words(start_server, monkeypatch):
    monkeypatch.setattr(in_sync, "_WAIT_S", 0.05)
    monkeypatch.setattr(replication, "_FLOOR_S", 0)
    with (
        Proxy(start_server(), rewrite=answering(b"INFO replication", b"ERR not in this plan", is_error=True)) as proxy,
        EchoMQ(proxy.url + PATIENT, replicas=1, patience=0) as mq,
    ):
        for _ in range(2):
            with pytest.raises(ReplicationError, match="only 0 of 1 replica confirmed"):
                mq.remote("mail").enqueue()


def test_empty_eviction_policy_is_unknown(start_server, caplog):
    rewrite = answering(b"INFO memory", b"used_memory:1000000\r\nmaxmemory_policy:\r\n")
    with Proxy(start_server(), rewrite=rewrite) as proxy, EchoMQ(proxy.url + PATIENT) as mq:
        mq.remote("mail").enqueue()
        said = caplog.text + show(mq, "server").text
    assert ("appendonly" in said, "evicts" in said) == (True, False)
