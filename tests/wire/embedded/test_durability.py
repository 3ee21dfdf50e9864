"""When the embedded server syncs its writes, and what a start clears away."""

import os
import signal
from types import SimpleNamespace
from urllib.parse import unquote, urlsplit

import pytest

from echomq import EchoMQ
from echomq.testing import Throwaway
from echomq.wire.embedded import EmbeddedSource, start_on_demand
from support.embedded import DEFAULT_FSYNC, call, server_pid, stop
from support.raw import RawClient


def fsync_after_connecting(home, durable):
    with EchoMQ(home=home, durable=durable) as mq:
        mq.connection()
        return call(home, "CONFIG", "GET", "appendfsync")[1]


def test_only_true_changes_a_running_server(home):
    seen = [fsync_after_connecting(home, durable) for durable in (False, None, True, None, False)]
    assert seen == [b"everysec", b"everysec", b"always", b"always", b"always"]


@pytest.mark.parametrize(("name", "fsync"), [("linux", b"always"), ("darwin", b"everysec")])
def test_default_is_to_sync_every_write_except_on_macos(home, monkeypatch, name, fsync):
    monkeypatch.setattr(start_on_demand, "system", SimpleNamespace(NAME=name))
    assert fsync_after_connecting(home, None) == fsync


def test_server_for_tests_does_not_sync():
    with Throwaway() as server, RawClient(unquote(urlsplit(server.url).path)) as client:
        assert client.execute("CONFIG", "GET", "appendfsync")[1] == b"everysec"


def test_restart_after_a_kill_syncs_again(home, source):
    source.prepare()
    os.kill(server_pid(home), signal.SIGKILL)
    source.prepare()
    assert call(home, "CONFIG", "GET", "appendfsync")[1] == DEFAULT_FSYNC


def test_start_deletes_only_the_files_of_crashed_rewrites(home, source: EmbeddedSource):
    source.prepare()
    call(home, "SET", "kept", "yes")
    stop(home)
    for name in ("temp-rewriteaof-bg-7.aof", "temp-rewriteaof-8.aof", "dump.rdb.copy"):
        (home / "data" / name).touch()
    source.prepare()
    assert sorted(path.name for path in (home / "data").iterdir()) == ["appendonlydir", "dump.rdb.copy"]
    assert call(home, "GET", "kept") == b"yes"
