"""The tests' own PostgreSQL keeps what was committed, and leaves no process behind."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from support.postgres import Database
from support.servers import wait_until
from support.subprocesses import python


def test_a_commit_survives_a_restart_and_nothing_listens_on_tcp(postgres: Database) -> None:
    postgres.sql("create table notes as select 'kept' as note")
    postgres.postgres.restart()
    assert postgres.sql("select note from notes") == [("kept",)]
    assert postgres.sql("show listen_addresses") == [("",)]


@pytest.mark.usefixtures("running_postgres")
def test_postgres_exits_with_its_parent_process() -> None:
    program = "import os, support.postgres as p; print(p.Postgres().start().folder, flush=True); os._exit(0)"
    folder = Path(python("-c", program, folder=Path(__file__).parent).stdout.strip())
    assert folder.name.startswith("emq-pg-")
    wait_until(lambda: not (folder / "data/postmaster.pid").exists(), what="PostgreSQL ends")
    shutil.rmtree(folder)
