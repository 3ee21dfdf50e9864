"""The manual's steps to restore a cluster bring back every job, whichever primary has its hash slot by then."""

from __future__ import annotations

import shutil
import subprocess
from contextlib import contextmanager

import pytest

from echomq import EchoMQ
from support.manual import commands_in, steps
from support.servers import Kind, find_binary, free_port, wait_until
from support.subprocesses import cli

pytestmark = pytest.mark.slow

EMPTY, START_SPARE, COPY, CHECK = steps("moving.md#restoring-a-cluster")


@pytest.fixture
def backup(cluster, tmp_path):
    """Twenty jobs on each primary of `cluster`. Returns a snapshot and the jobs' ids for each queue."""
    found = {}
    with EchoMQ(cluster.url) as mq:
        for primary in cluster.primaries:
            queue = cluster.queue_on(primary)
            sent = mq.enqueue_many(mq.remote("send", queue=queue).s(number) for number in range(20))
            found[queue] = tmp_path / f"{queue}.rdb", [job.id for job in sent]
    for queue, (snapshot, _) in found.items():
        cluster.primary_of(queue).execute("SAVE")
        shutil.move(cluster.primary_of(queue).folder / "dump.rdb", snapshot)
    return found


@contextmanager
def spare_server(snapshot, kind: Kind):
    """Start a server on the snapshot with the page's command, and yield its port."""
    port = free_port()
    values = {"6390": str(port), "/path/to": str(snapshot.parent), "backup.rdb": snapshot.name}
    [arguments] = commands_in(START_SPARE, "valkey-server", **values)
    log = snapshot.with_suffix(".log")
    with log.open("w") as output, subprocess.Popen([find_binary(kind), *arguments], stdout=output) as process:
        try:
            wait_until(lambda: "Ready to accept connections" in log.read_text(), what="the spare server's start")
            yield port
        finally:
            process.kill()


def copy(snapshot, cluster):
    with spare_server(snapshot, cluster.kind) as port:
        urls = {"valkey://127.0.0.1:6390": f"valkey://127.0.0.1:{port}", "valkey://host1:6379": cluster.url}
        [command] = commands_in(COPY, **urls)
        done = cli(*command)
    assert done.returncode == 0, done.stderr


def misses_a_queue(cluster, queues):
    """Take the last step."""
    [*health, placeholder], audit = commands_in(CHECK)
    assert placeholder == "QUEUE..."
    done = cli(*health, *queues, ECHOMQ_URL=cluster.url)
    if f"exits with {done.returncode} if one" in CHECK:
        return True
    for queue in queues:
        assert cli(*(word.replace("QUEUE", queue) for word in audit), ECHOMQ_URL=cluster.url).returncode == 0
    return False


def restore_and_check(backup, cluster):
    for snapshot, _ in reversed(backup.values()):
        assert misses_a_queue(cluster, backup)
        copy(snapshot, cluster)
    assert not misses_a_queue(cluster, backup)
    with EchoMQ(cluster.url) as mq:
        for queue, (_, ids) in backup.items():
            assert mq.queue(queue).info().pending == 20
            assert {mq.handle(job_id, queue=queue).state() for job_id in ids} == {"pending"}


def test_new_cluster_with_other_hash_slots_gets_every_job(backup, start_cluster):
    new_cluster = start_cluster()
    new_cluster.move(next(iter(backup)))
    restore_and_check(backup, new_cluster)


@pytest.mark.release
def test_cluster_that_still_has_its_queues_gets_exactly_the_jobs_of_the_backup(backup, cluster):
    for queue in backup:
        with EchoMQ(cluster.url) as mq:
            mq.remote("sent-later", queue=queue).enqueue()
        pause, obliterate = commands_in(EMPTY, QUEUE=queue)
        assert cli(*pause, ECHOMQ_URL=cluster.url).returncode == 0
        assert cli(*obliterate, "--yes", ECHOMQ_URL=cluster.url).returncode == 0
    restore_and_check(backup, cluster)
