"""An idle embedded server keeps running while its confirmed writes don't fit on its disk, and only then."""

import os
import subprocess
import sys

import psutil
import pytest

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
subprocess.run(["mount", "-t", "tmpfs", "-o", "size=4m,mode=700", "none", disk], check=True)
home = disk / "home"
source = EmbeddedSource(home)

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


def test_idle_server_that_cannot_write_to_a_disk_with_room_stops(home, source):
    require_linux("prlimit")
    source.prepare()
    psutil.Process(server_pid(home)).rlimit(psutil.RLIMIT_FSIZE, (50_000, 50_000))
    call(home, "SET", "too large", "x" * 100_000)
    wait_until(lambda: info(home, "persistence")["aof_last_write_status"] == "err")
    source.release()
    wait_until(lambda: is_gone(home))
    assert "the disk is full" not in (home / "supervisor.log").read_text()
