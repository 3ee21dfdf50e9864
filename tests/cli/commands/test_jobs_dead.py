"""`echomq jobs --state dead` filters dead jobs, and retries or deletes only those that were confirmed."""

from __future__ import annotations

from functools import partial
from typing import Any

import pytest

from echomq.identity.minter import mint
from echomq.protocol.verbs import admin
from support.cli_fixtures import QueueFixture, RunCli

HOUR_MS = 3_600_000


def ids(document: Any) -> list[str]:
    return [job["id"] for job in document["jobs"]]


@pytest.fixture
def dead_jobs(shop: QueueFixture) -> dict[str, str]:
    """Four dead jobs; the first two died long ago."""
    made = {
        "old send": shop.dead("send", "TimeoutError: slow"),
        "old other": shop.dead("other", "ValueError: no"),
        "send": shop.dead("send", "ValueError: no"),
        "late": shop.dead("send", "TimeoutError: slow\nagain"),
    }
    for name in ("old send", "old other"):
        shop.raw.execute("HSET", shop.keys.job(made[name]), "died_ms", shop.raw.now_ms() - 3 * HOUR_MS)
    return made


@pytest.fixture
def dead(run_cli: RunCli, shop: QueueFixture) -> RunCli:
    """Run `echomq jobs` on the dead jobs of the queue."""
    return partial(run_cli, "jobs", shop.queue, "--state", "dead")


@pytest.mark.parametrize(
    ("argv", "expected"),
    [
        (("--name", "send"), ["old send", "send", "late"]),
        (("--error", "Timeout"), ["old send", "late"]),
        (("--error", "again"), ["late"]),
        (("--until", "2h"), ["old send", "old other"]),
        (("--until", "4h"), []),
        (("--name", "send", "--error", "slow", "--until", "2h"), ["old send"]),
        (("--most", "2", "--name", "send"), ["old send", "send"]),
        (("--name", "nobody"), []),
    ],
)
def test_filters_select_the_same_jobs_for_listing_and_removing(argv, expected, dead, shop, dead_jobs):
    meant = [dead_jobs[name] for name in expected]
    assert ids(dead("--json", *argv).json) == meant
    reply = dead("--remove", "--yes", "--json", *argv).json
    assert (reply["outcome"], reply["matched"], reply["jobs"]) == ("removed", len(meant), len(meant))
    assert shop.members(shop.keys.dead) == [job_id for job_id in dead_jobs.values() if job_id not in meant]
    assert [job_id for job_id in meant if shop.row(job_id)] == []


@pytest.mark.parametrize("action", ["--retry", "--remove"])
def test_job_retried_elsewhere_during_the_question_is_skipped(action, dead, shop, dead_jobs):
    retry = admin.reprocess_job(shop.queue, dead_jobs["send"])
    result = dead(action, answer="y\n", meanwhile=lambda: shop.run(retry))
    assert result.code == 0, result.err
    assert result.out.startswith("3 jobs")
    assert "; 1 skipped (state changed" in result.out
    assert shop.row(dead_jobs["send"])["state"] == "pending"
    assert shop.raw.execute("ZCARD", shop.keys.dead) == 0


@pytest.mark.slow
def test_removing_deletes_more_than_one_page_of_jobs(dead, shop):
    shop.dead()
    for job_id in [mint() for _ in range(1_200)]:  # as another client's dead jobs
        row = ("state", "dead", "attempts", "1", "payload", "x", "last_error", "e")
        shop.raw.execute("HSET", shop.keys.job(job_id), *row)
        shop.raw.execute("ZADD", shop.keys.dead, 0, job_id)
    assert dead("--json").json["total"]["dead"] == 1_201
    assert dead("--remove", "--yes", "--most", "700", "--json").json["jobs"] == 700
    assert dead("--remove", "--yes", "--json").json["jobs"] == 501
    assert shop.raw.execute("EXISTS", shop.keys.dead) == 0


def test_removing_asks_nothing_without_dead_jobs(dead, shop):
    pending = shop.put()
    result = dead("--remove")
    assert (result.code, result.err) == (0, "")
    assert shop.members(shop.keys.pending) == [pending]
