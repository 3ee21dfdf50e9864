"""What an earlier version has stored is opened and worked off, by the program that stored it.

Each folder in `stored/` is of one version: `program.py`, and the embedded server's data that it left. To promise what a
later version stores, add a folder with a program that writes what is new, and reads it ever after. Run it once, with
that version, and keep `data` and `ids.json`:

    ECHOMQ_HOME=/tmp/shop python program.py write
"""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from support import embedded
from support.invariants import check_queue_invariants, queues_on
from support.known_keys import strays
from support.raw import RawClient
from support.subprocesses import cli, python

STORED = sorted(Path(__file__).with_name("stored").glob("*/program.py"))


@pytest.mark.deadline(120)
@pytest.mark.parametrize("program", STORED, ids=lambda program: program.parent.name)
def test_jobs_stored_by_an_earlier_version_are_processed(program: Path) -> None:
    with embedded.folder() as home:
        embedded.copy_folder(program.parent, home)
        run = subprocess.run(
            [sys.executable, "-W", "error", program.name, "read"],
            cwd=home,  # as when it was written: a script is named by its path from here
            env=os.environ | {"ECHOMQ_HOME": str(home)},
            capture_output=True,
            text=True,
        )
        if run.returncode:
            pytest.fail(run.stderr, pytrace=False)
        with RawClient(embedded.locate(home).socket) as client:
            assert strays(client) == []
            queues = queues_on(client)
            assert [breach for queue in queues for breach in check_queue_invariants(client, queue)] == []


@pytest.mark.slow
@pytest.mark.deadline(120)
@pytest.mark.usefixtures("server")  # a run on another server leaves out the tests that name none
@pytest.mark.parametrize("destination", ["server", "cluster"])
def test_jobs_stored_by_version_0_4_are_processed_after_echomq_copy(
    destination: str, request: pytest.FixtureRequest
) -> None:
    """`make test-all` repeats this with Redis 7.0 as the destination, which refuses the embedded Valkey's dumps."""
    url = request.getfixturevalue(destination).url
    with embedded.folder() as home:
        embedded.copy_folder(Path(__file__).with_name("stored") / "0.4", home)
        copied = cli("copy", "--from-home", str(home), "--to", url)
        assert copied.returncode == 0, copied.stderr
        before, after = (home / "program.py").read_text().split("EchoMQ(home=HOME")
        (home / "program.py").write_text(f"{before}EchoMQ({url!r}{after}")
        run = python("program.py", "read", folder=home, ECHOMQ_HOME=str(home))
        assert run.returncode == 0, run.stderr
