"""On a full disk, an embedded server that syncs stops until there is room.

One that doesn't sync keeps running while its confirmed writes don't fit, even if it is idle.
"""

import asyncio
import os
import subprocess
import sys

import psutil
import pytest

from echomq import EchoMQ
from echomq.errors import DisconnectedError, EmbeddedServerError
from echomq.wire.embedded import EmbeddedSource
from echomq.wire.embedded.server_supervisor import DISK_FULL
from support.embedded import call, info, is_gone, server_pid
from support.machine_load import stretched
from support.privileges import UNSHARE_MOUNTS
from support.requirements import require_linux
from support.servers import wait_until
from support.subprocesses import SOURCE

pytestmark = pytest.mark.usefixtures("short_idle")

ON_A_FULL_DISK = """
import re, shutil, subprocess, sys
from pathlib import Path
from echomq.wire.embedded.folder import locate
from echomq.wire.embedded.start_on_demand import EmbeddedSource
from support.embedded import call, is_gone, stop
from support.raw import RawClient
from support.servers import wait_until

disk = Path(sys.argv[1])
subprocess.run(["mount", "-t", "tmpfs", "-o", "size=4m,nr_inodes=100,mode=700", "none", disk], check=True)
home = disk / "home"
source = EmbeddedSource(home, durable=sys.argv[-1] == "durable")

def log():
    return (home / "supervisor.log").read_text()

def wait_for_a_check():
    with RawClient(locate(home).socket) as client:  # the supervisor opens a connection for each check
        count = lambda: re.search(rb"total_connections_received:(\\d+)", client.execute("INFO", "stats"))[1]
        before = count()
        wait_until(lambda: count() != before)

try:
    source.prepare()
    subprocess.run(f"cat /dev/zero > {disk}/filler", shell=True, capture_output=True)
    scenario()
finally:
    stop(home)
"""

WITH_UNWRITTEN_DATA = """
def scenario():
    call(home, "SET", "confirmed", "x" * 100_000)
    source.release()
    wait_until(lambda: "the disk is full" in log())
    for _ in range(2):
        wait_for_a_check()
    assert log().count("the disk is full") == 1
    if sys.argv[2] == "deleted":
        shutil.rmtree(home / "data")
        wait_until(lambda: is_gone(home))
    else:
        (disk / "filler").unlink()
        wait_until(lambda: is_gone(home))
        source.prepare()
        assert call(home, "STRLEN", "confirmed") == 100_000
"""

WITH_A_SENDER = """
import asyncio, os, pytest
from concurrent.futures import ThreadPoolExecutor
from echomq import EchoMQ
from echomq.errors import EchoMQError
from echomq.wire.embedded.server_supervisor import exited_for_its_disk

def scenario():
    hasty, patient = (EchoMQ(home=home, patience=seconds) for seconds in (0.2, 40))
    work, later = (mq.job(name="work")(lambda text: None) for mq in (hasty, patient))
    confirmed = []
    with pytest.raises(EchoMQError, match="disk of .* is full"):
        while True:
            confirmed.append(work.enqueue("x" * 100))
    assert exited_for_its_disk(str(home), log_offset=10**9), "even if the log had no room to say so"
    with pytest.raises(EchoMQError, match="disk of .* is full"):
        asyncio.run(work.aenqueue("awaited"))
    for command in ("health", "server"):
        words, environment = [sys.executable, "-m", "echomq", command], os.environ | {"ECHOMQ_HOME": str(home)}
        done = subprocess.run(words, env=environment, capture_output=True, text=True)
        assert (done.returncode, "is full" in done.stderr, "module" in done.stderr) == (1, True, False), done
    with ThreadPoolExecutor() as threads:
        waiting = threads.submit(later.enqueue, "later")
        wait_until(lambda: patient.backend.connections._reachability.lasted_s())
        (disk / "filler").rename(home / "data/temp-rewriteaof-bg-7.aof")
        confirmed.append(waiting.result())
    assert {job.state() for job in confirmed} == {"pending"}
"""

WITH_THE_START_LOCK_TAKEN = """
import fcntl, pytest
from echomq.errors import ConnectError

def scenario():
    stop(home)
    with (home / "start.lock").open() as lock, pytest.raises(ConnectError, match="disk of .* is full"):
        fcntl.flock(lock, fcntl.LOCK_EX)
        source.prepare()
"""

WITH_ROOM_FOR_ONE_FILE = """
import contextlib, itertools, pytest
from echomq.errors import ConnectError

def scenario():
    (disk / "filler").unlink()
    stop(home)
    with contextlib.suppress(OSError):
        for number in itertools.count():
            (disk / str(number)).touch()
    (disk / "0").unlink()  # the supervisor can write its own pid, but not that of the server that it has launched
    with pytest.raises(ConnectError, match="disk of .* is full"):
        source.prepare()
    for number in range(1, 10):
        (disk / str(number)).unlink()
    source.prepare()
"""

WITH_EVERYTHING_WRITTEN = """
def scenario():
    source.release()
    wait_until(lambda: is_gone(home) or "the disk is full" in log())
    assert "the disk is full" not in log(), log()
"""


@pytest.fixture
def on_a_full_disk(home, request):
    """Runs a program's `scenario` once the disk of its embedded server is full, and returns the finished process."""

    def on_a_full_disk(scenario, *arguments):
        return subprocess.run(
            [*UNSHARE_MOUNTS, sys.executable, "-c", scenario + ON_A_FULL_DISK, home.parent, *arguments],
            env=os.environ | {"PYTHONPATH": f"{SOURCE}:{request.config.rootpath / 'tests'}"},
            capture_output=True,
            text=True,
            timeout=stretched(50),
        )

    return on_a_full_disk


@pytest.mark.slow
@pytest.mark.privileged("mount namespaces")
@pytest.mark.parametrize("then", ["room", "deleted"])
def test_idle_server_on_a_full_disk_stops_only_once_there_is_room_or_its_data_is_deleted(on_a_full_disk, then):
    done = on_a_full_disk(WITH_UNWRITTEN_DATA, then)
    assert done.returncode == 0, done.stderr


@pytest.mark.slow
@pytest.mark.privileged("mount namespaces")
def test_idle_server_that_has_written_everything_stops_on_a_full_disk(on_a_full_disk):
    done = on_a_full_disk(WITH_EVERYTHING_WRITTEN)
    assert done.returncode == 0, done.stderr


@pytest.mark.slow
@pytest.mark.privileged("mount namespaces")
@pytest.mark.parametrize(
    "scenario", [WITH_A_SENDER, WITH_THE_START_LOCK_TAKEN, WITH_ROOM_FOR_ONE_FILE], ids=["sender", "lock", "files"]
)
def test_calls_name_the_full_disk_instead_of_hanging(on_a_full_disk, scenario):
    done = on_a_full_disk(scenario, "durable")
    assert done.returncode == 0, done.stderr


@pytest.mark.parametrize("awaits", [False, True])
def test_call_whose_write_fails_on_a_disk_with_room_names_the_disk(home, awaits):
    require_linux("prlimit")
    with EchoMQ(home=home, durable=True) as mq:
        work = mq.job(name="work", result_ttl=0)(lambda text: None)  # a lost reply isn't followed by a repeat
        first = work.enqueue("first")
        psutil.Process(server_pid(home)).rlimit(psutil.RLIMIT_FSIZE, (50_000, 50_000))
        with pytest.raises(DisconnectedError, match=f"the disk of {home} is full or refuses writes"):
            asyncio.run(work.aenqueue("x" * 100_000)) if awaits else work.enqueue("x" * 100_000)
        assert (first.state(), mq.queue("default").info().pending) == ("pending", 1)
        assert DISK_FULL in (home / "supervisor.log").read_text()
        assert mq.backend.connections.server.source().prepare().internal_explained("closed") == "closed"


def test_idle_server_that_cannot_write_to_a_disk_with_room_stops(home):
    require_linux("prlimit")
    source = EmbeddedSource(home, durable=False)
    source.prepare()
    psutil.Process(server_pid(home)).rlimit(psutil.RLIMIT_FSIZE, (50_000, 50_000))
    call(home, "SET", "too large", "x" * 100_000)
    wait_until(lambda: info(home, "persistence")["aof_last_write_status"] == "err")
    source.release()
    wait_until(lambda: is_gone(home))
    assert "the disk is full" not in (home / "supervisor.log").read_text()


def test_other_error_of_a_start_is_not_blamed_on_the_disk(home, source):
    home.mkdir(0o700)
    (home / "server.pid").mkdir()
    with pytest.raises(EmbeddedServerError, match="Is a directory"):
        source.prepare()
