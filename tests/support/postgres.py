"""A real PostgreSQL for the tests, on a Unix socket of its own: Debian's, or the one on PATH."""

from __future__ import annotations

import itertools
import os
import pwd
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self

from support.servers import wait_until

USER = "postgres"

_QUICK = ("fsync=off", "shared_buffers=16MB")
"""Without fsync, a commit survives a crash of the server, but not of the machine."""

_ENGLISH = ("--locale-provider=icu", "--icu-locale=en-US")
"""These options sort text in dictionary order, as most databases do, so job ids don't sort by age."""

_ENDS_WITH_ITS_PARENT = 'exec 3<&0 </dev/null; (read -r _ <&3 || kill -QUIT $$) & exec "$@" 3<&-'
"""Runs a command, and signals it if the standard input ends without a line, as it does when the parent is killed."""

NOTE_SYNCS = """
create table syncs (number serial, setting text);
create function note_sync() returns trigger language plpgsql as $$ begin
  insert into syncs (setting) values (tg_op || ' ' || current_setting('synchronous_commit')); return null;
end $$;
create constraint trigger at_commit after insert or delete on echomq_outbox initially deferred
  for each row execute function note_sync()
"""
"""Records in `syncs` whether each transaction that changes the outbox waits for the disk at its commit."""


def find_programs() -> Path | None:
    """The folder of `initdb` and `postgres`, or None where this machine has none."""
    debian = sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb"), key=lambda path: float(path.parts[-3]))
    found = debian[-1] if debian else shutil.which("initdb")
    return Path(found).resolve().parent if found else None


@dataclass(frozen=True)
class Database:
    """One database of a running `Postgres`."""

    postgres: Postgres
    name: str

    @property
    def url(self) -> str:
        """The SQLAlchemy URL, for both blocking and async engines."""
        return f"postgresql+psycopg://{USER}@/{self.name}?host={self.postgres.folder}"

    @property
    def django(self) -> dict[str, Any]:
        """An entry of Django's `DATABASES`."""
        host = str(self.postgres.folder)
        return {"ENGINE": "django.db.backends.postgresql", "NAME": self.name, "USER": USER, "HOST": host}

    def sql(self, statement: str, *values: object) -> list[tuple[Any, ...]]:
        """Run and commit one statement on a connection of its own. Return its rows."""
        import psycopg

        with psycopg.connect(host=str(self.postgres.folder), user=USER, dbname=self.name, autocommit=True) as db:
            cursor = db.execute(statement, values or None)
            return cursor.fetchall() if cursor.description else []


class Postgres:
    """One PostgreSQL server without TCP. What was committed survives `crash` and `restart`.

    `settings` replace the defaults, which make the server small and fast.
    """

    def __init__(self, settings: Sequence[str] = _QUICK) -> None:
        self._settings = settings
        programs = find_programs()
        if programs is None:
            raise RuntimeError("no PostgreSQL here: see tests/README.md, Writing a test")
        self._programs = programs
        # Keep the path short: a socket's path is limited to about 104 bytes.
        self.folder = Path(tempfile.mkdtemp(prefix="emq-pg-", dir="/tmp"))
        self._how: dict[str, Any] = {"cwd": self.folder, "env": {"PATH": os.defpath, "LC_ALL": "C"}}
        if os.geteuid() == 0:  # PostgreSQL refuses to run as root
            nobody = pwd.getpwnam("nobody")
            os.chown(self.folder, nobody.pw_uid, nobody.pw_gid)
            self._how |= {"user": nobody.pw_uid, "group": nobody.pw_gid, "extra_groups": ()}
        self._process: subprocess.Popen[bytes] | None = None
        self._numbers = itertools.count(1)
        self._first = Database(self, "postgres")

    @property
    def running(self) -> bool:
        """Whether the process is alive."""
        return self._process is not None and self._process.poll() is None

    @property
    def pid(self) -> int:
        """The id of the main server process."""
        assert self._process is not None
        return self._process.pid

    @property
    def log(self) -> str:
        """The contents of the server's log."""
        return (self.folder / "log").read_text(errors="replace")

    def start(self) -> Self:
        """Start the server, running `initdb` first if needed, and wait until it responds."""
        server = [self._programs / "postgres", "-D", "data", "-k", self.folder, "-c", "listen_addresses="]
        server += [f"--{each}" for each in (*self._settings, "dynamic_shared_memory_type=mmap")]
        with (self.folder / "log").open("ab") as log:
            if not (self.folder / "data").exists():
                initdb = [self._programs / "initdb", "-D", "data", "-U", USER, "-A", "trust", "-E", "UTF8", "--no-sync"]
                if subprocess.run([*initdb, *_ENGLISH], stdout=log, stderr=log, check=False, **self._how).returncode:
                    raise RuntimeError(f"initdb failed:\n{self.log}")
            self._process = subprocess.Popen(
                ["sh", "-c", _ENDS_WITH_ITS_PARENT, "sh", *server],
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=log,
                **self._how,
            )
        wait_until(self._answers, what="PostgreSQL answers")
        return self

    def _answers(self) -> bool:
        import psycopg

        if not self.running:
            raise RuntimeError(f"PostgreSQL ended at its start:\n{self.log}")
        try:
            return bool(self._first.sql("select 1"))
        except psycopg.OperationalError:
            return False

    def create_database(self) -> Database:
        """Create an empty database with a unique name."""
        name = f"db{next(self._numbers)}"
        self._first.sql(f"create database {name}")
        return Database(self, name)

    def drop_database(self, database: Database) -> None:
        """Drop a database, closing any remaining connections to it."""
        self._first.sql(f"drop database {database.name} with (force)")

    def crash(self) -> None:
        """Stop the server abruptly: connections break, open transactions are lost, and the next start runs recovery."""
        process, self._process = self._process, None
        if process is not None:
            process.send_signal(signal.SIGQUIT)
            process.communicate(b"\n", timeout=30)

    def restart(self) -> None:
        """Crash the server and start it again with the same data and socket."""
        self.crash()
        self.start()

    def stop(self) -> None:
        """Stop the server and remove its folder."""
        self.crash()
        shutil.rmtree(self.folder, ignore_errors=True)

    def __enter__(self) -> Self:
        try:
            return self.start()
        except BaseException:
            self.stop()
            raise

    def __exit__(self, *_: object) -> None:
        self.stop()
