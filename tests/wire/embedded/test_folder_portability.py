"""A data folder opens on every supported server, whichever of them wrote it."""

from __future__ import annotations

import asyncio
import contextlib
import os
import shlex
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import hiredis
import pytest

from echomq import EchoMQ, Worker, current_job
from echomq.protocol.errors import EmbeddedServerError
from echomq.protocol.keys import keys
from echomq.wire.embedded.folder import locate
from echomq.wire.embedded.start_on_demand import EmbeddedSource
from support.call_runner import Runner, Scene
from support.embedded import call, copy_folder, folder, info, stop
from support.every_verb import ALONE, FLOWS
from support.raw import RawClient
from support.requirements import each_server
from support.servers import Kind, available, find_binary, wait_until

STORED_BY_0_5 = Path(__file__).parents[2] / "promises" / "stored" / "0.5"
OLDER_SERVERS = [kind for kind in available() if not kind.expires_hash_fields]

REDIS_7_COMMANDS = {
    *("SELECT", "MULTI", "EXEC", "COPY", "DEL", "UNLINK", "RENAME", "PERSIST", "PEXPIREAT", "SET", "INCRBY"),
    *("HDEL", "HINCRBY", "HMSET", "HSET", "HSETNX", "SADD", "SREM"),
    *("LMOVE", "LPOP", "LPUSH", "LREM", "LTRIM", "RPOP", "RPUSH"),
    *("ZADD", "ZPOPMIN", "ZREM", "ZREMRANGEBYRANK", "ZREMRANGEBYSCORE"),
}
"""What a data folder may hold. Add a command only if Redis 7.0 has it."""


@contextlib.contextmanager
def running(home: Path, kind: Kind) -> Iterator[RawClient]:
    """Run a folder's server on one kind of executable, and stop it afterwards."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("ECHOMQ_SERVER_BIN", str(find_binary(kind)))
        source = EmbeddedSource(home)
        try:
            source.prepare()
            with RawClient(locate(home).socket) as client:
                client.execute("HELLO", 3)
                yield client
        finally:
            source.release()
            stop(home)


def rewrite(home: Path) -> None:
    call(home, "BGREWRITEAOF")
    wait_until(lambda: info(home, "persistence")["aof_rewrite_in_progress"] == "0", what="the end of the rewrite")


def run_a_job_until_its_lease_is_renewed(home: Path) -> None:
    mq = EchoMQ(home=home)

    @mq.job(name="long")
    def long() -> None:
        wait_until(lambda: call(home, "EXISTS", keys("default").subkey(current_job().id, "lock")), what="the lock")

    job = long.enqueue()
    asyncio.run(Worker(mq, burst=True).serve())
    assert job.state() == "completed"
    mq.close()


def fill(home: Path, client: RawClient) -> None:
    """Run a worker and every verb before and after a rewrite, to fill the base file and the incremental file."""
    for part in ("base", "incr"):
        run_a_job_until_its_lease_is_renewed(home)
        for number, (name, build) in enumerate((ALONE | FLOWS).items()):
            if name != "keep":  # it sets the `lock` field, which workers don't
                scene = Scene(Runner(client), f"{part}-{number}")
                scene.run(build(scene))
        if part == "base":
            rewrite(home)


def lasting_keys(client: RawClient, after_ms: int) -> dict[bytes, tuple[Any, int]]:
    """Return the content and expiry of each key that won't expire during the test."""
    names = client.execute("KEYS", "emq:*")
    ends = dict(zip(names, client.execute_all([("PEXPIRETIME", name) for name in names]), strict=True))
    lasting = [name for name, end in ends.items() if end == -1 or end > after_ms]
    kinds = client.execute_all([("TYPE", name) for name in lasting])
    readers = {
        b"string": ("GET",),
        b"hash": ("HGETALL",),
        b"set": ("SORT", "ALPHA"),
        b"list": ("LRANGE", 0, -1),
        b"zset": ("ZRANGE", 0, -1, "WITHSCORES"),
    }
    reads = [(readers[kind][0], name, *readers[kind][1:]) for name, kind in zip(lasting, kinds, strict=True)]
    return {name: (value, ends[name]) for name, value in zip(lasting, client.execute_all(reads), strict=True)}


def commands_in(home: Path) -> set[str]:
    """Return the names of the commands in a folder's files. Raises if one of them is a dump."""
    reader = hiredis.Reader()
    for path in home.glob("data/appendonlydir/*"):
        if path.suffix != ".manifest":
            reader.feed(path.read_bytes())
    return {command[0].decode().upper() for command in iter(reader.gets, False)}


@pytest.mark.repeated
def test_new_folder_holds_only_commands_that_the_oldest_supported_server_knows(home: Path) -> None:
    with running(home, Kind.VALKEY) as client:
        fill(home, client)
    assert {"HMSET", "HSET"} <= commands_in(home) <= REDIS_7_COMMANDS


@pytest.mark.extra
@pytest.mark.deadline(180)
@pytest.mark.parametrize("writer", each_server())
def test_new_folder_opens_with_the_same_data_on_every_server(home: Path, writer: Kind) -> None:
    with running(home, writer) as client:
        fill(home, client)
        after_ms = client.now_ms() + 30 * 60_000
        written = lasting_keys(client, after_ms)
    assert len(written) > len(ALONE)
    for reader in available():
        with folder() as copy:
            copy_folder(home / "data", copy / "data")
            copy.chmod(0o700)
            with running(copy, reader) as client:
                assert lasting_keys(client, after_ms) == written, reader


def test_folder_of_0_5_converts_at_its_next_rewrite(home: Path) -> None:
    copy_folder(STORED_BY_0_5, home)
    with running(home, Kind.VALKEY) as client:
        stored = lasting_keys(client, 0)
        rewrite(home)
    assert commands_in(home) <= REDIS_7_COMMANDS
    with running(home, Kind.VALKEY) as client:
        assert lasting_keys(client, 0) == stored


@pytest.mark.extra
@pytest.mark.parametrize("older", OLDER_SERVERS)
def test_error_for_a_folder_of_0_5_on_an_older_server_gives_a_command_that_converts_it(home: Path, older: Kind) -> None:
    copy_folder(STORED_BY_0_5.with_name("0.4"), home)
    with pytest.raises(EmbeddedServerError, match="Don't run `--fix`") as caught, running(home, older):
        pass
    (command,) = (line for line in str(caught.value).splitlines() if "echomq copy" in line)
    converted = Path(shlex.split(command)[-1])
    # The folder's other queues must not be left out because the shell names an app with a prefix.
    (home / "prefixed.py").write_text("from echomq import EchoMQ\nmq = EchoMQ(prefix='staging')\n")
    shell = {"ECHOMQ_APP": "prefixed:mq", "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"}
    with running(home, Kind.VALKEY) as client, running(converted, Kind.VALKEY):
        stored = lasting_keys(client, 0)
        copied = subprocess.run(command, shell=True, cwd=home, env=os.environ | shell, capture_output=True, text=True)
    assert copied.returncode == 0, copied.stderr
    with running(converted, older) as client:
        assert lasting_keys(client, 0) == stored


def test_unknown_command_in_a_folder_is_not_reported_as_damage(home: Path) -> None:
    with running(home, Kind.VALKEY):
        pass
    (file,) = home.glob("data/appendonlydir/*.incr.aof")
    file.write_bytes(b"*1\r\n$5\r\nNEWER\r\n")
    advice = r"(?si)unknown command.*echomq copy"
    with pytest.raises(EmbeddedServerError, match=advice) as caught, running(home, Kind.VALKEY):
        pass
    assert "is damaged" not in str(caught.value)
