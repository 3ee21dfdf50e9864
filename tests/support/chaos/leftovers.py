"""What is on the servers after a chaos run."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import echomq
from echomq.protocol.keys import queue_of
from echomq.protocol.verbs.audit import audit
from support.chaos.journal import label
from support.deployments.nodes import Deployment
from support.invariants import check_queue_invariants, queues_on
from support.known_keys import strays


def _rows(servers: Deployment) -> Iterator[tuple[str, str, str]]:
    """The key, state and last error of every job."""
    for primary in servers.primaries:
        with primary.client() as client:
            for key in client.execute("KEYS", "emq:*:job:JOB" + 11 * "?"):
                state, error = client.execute("HMGET", key, "state", "last_error")
                if state is not None:
                    yield key.decode(), state.decode(), (error or b"").decode()


def dead_jobs(servers: Deployment) -> dict[str, str]:
    """The error of each dead job, by its label."""
    return {
        label(key.rpartition(":")[2], queue_of(key.encode())): error
        for key, state, error in _rows(servers)
        if state == "dead"
    }


def unfinished(servers: Deployment) -> list[str]:
    """The jobs that are not dead, and the outboxes and lists of owed callbacks that are not empty."""
    patterns = ("emq:*:flow:outbox", "emq:*:owed")
    lists = [key.decode() for node in servers.primaries for each in patterns for key in node.execute("KEYS", each)]
    return [f"{key} is {state}" for key, state, _ in _rows(servers) if state != "dead"] + lists


def audit_findings(servers: Deployment) -> list[str]:
    """Return the findings of EchoMQ's audit, and of the checks that follow every test, for all queues."""
    found: list[str] = []
    with echomq.connect(servers.url, timeout=30) as conn:
        for primary in servers.primaries:
            with primary.client() as client:
                found += strays(client)
                for queue in sorted(queues_on(client)):
                    breaches = [*conn.run(audit(queue)), *check_queue_invariants(client, queue)]
                    found += [f"queue {queue}: {breach}" for breach in breaches]
    return found


def database_of(folder: Path, job_id: str) -> Path:
    """The SQLite file of a job that writes rows."""
    (folder / "rows").mkdir(exist_ok=True)
    return folder / "rows" / f"{job_id.encode().hex()}.db"  # ids may differ only in case


def rows_of(folder: Path, job_id: str) -> list[int]:
    """Return the rows that a job has committed to its SQLite file."""
    with closing(sqlite3.connect(database_of(folder, job_id))) as db:
        return [row for (row,) in db.execute("SELECT n FROM rows ORDER BY n")]
