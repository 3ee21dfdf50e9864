"""The jobs of a chaos run that save a cursor inside database transactions, of Django and of SQLAlchemy.

Each has a SQLite file of its own, so that a frozen worker holds up no other job.
"""

from __future__ import annotations

import random
import time
from collections.abc import Iterator
from typing import Any

import django
import sqlalchemy as sa
from django.conf import settings
from django.db import connections, transaction
from sqlalchemy.orm import Session

from echomq import Depends, current_job
from support.chaos.app import FOLDER, journal, mq, run
from support.chaos.count import ROWS
from support.chaos.journal import label_of
from support.chaos.leftovers import database_of

_CREATE = "CREATE TABLE IF NOT EXISTS rows (n PRIMARY KEY)"
_INSERT = "INSERT OR IGNORE INTO rows VALUES ({})"
_OPTIONS = {"timeout": 120}
"""A frozen worker may hold the file's lock."""

settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "OPTIONS": _OPTIONS}})
django.setup()


def _work() -> None:
    time.sleep(random.uniform(0, 0.15))  # long enough for faults to hit


def _may_fail() -> None:
    if random.random() < 0.05:
        journal.write("rolled back", id=label_of(current_job()))
        raise ConnectionError("after a save, and before its commit")


def _with_django(send: str) -> None:
    connection = connections["default"] = connections.create_connection("default")
    connection.settings_dict = connection.settings_dict | {"NAME": database_of(FOLDER, label_of(current_job()))}
    with run("load", send=send):
        connection.cursor().execute(_CREATE)
        done = current_job().cursor("rows", 0)
        while (row := done.value + 1) <= ROWS:
            with transaction.atomic():
                connection.cursor().execute(_INSERT.format(row))
                _work()
                done.save(row)
                _may_fail()
            if row % 2:
                done.save(row)  # a point at which a stopping worker can release the job


def _session() -> Iterator[Session]:
    url = f"sqlite:///{database_of(FOLDER, label_of(current_job()))}"
    with Session(sa.create_engine(url, poolclass=sa.NullPool, connect_args=_OPTIONS)) as session:
        yield session


def _with_sqlalchemy(send: str, session: Session = Depends(_session)) -> None:
    with run("load", send=send):
        session.execute(sa.text(_CREATE))
        session.commit()
        done = current_job().cursor("rows", 0)
        for row in range(done.value + 1, ROWS + 1):
            session.execute(sa.text(_INSERT.format(row)))
            _work()
            done.save(row)
            _may_fail()
            if row % 3 == 0:
                session.commit()
                done.save(row)


_JOBS = [
    mq.job(name=f"{function.__name__} in {queue}", queue=queue, process=queue == "apart", backoff=0, max_attempts=50)(
        function
    )
    for function in (_with_django, _with_sqlalchemy)
    for queue in ("parents", "apart")
]


def load(send: str, dice: random.Random) -> Any:
    """Return a call of a random job from `_JOBS`."""
    return dice.choice(_JOBS).s(send)
