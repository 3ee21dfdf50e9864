"""`echomq dead` lists and filters dead jobs, and retries or deletes only those that were confirmed."""

from __future__ import annotations

import json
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


def test_dead_jobs_are_listed_with_error_and_time_of_death(
    run_cli: RunCli, shop: QueueFixture, dead_jobs: dict[str, str]
) -> None:
    reply = run_cli("dead", shop.queue, "--json").json
    assert ids(reply) == list(dead_jobs.values())
    assert reply["total"] == 4
    assert reply["jobs"][0]["last_error"] == "TimeoutError: slow"
    assert reply["jobs"][0]["died_ms"] < reply["now_ms"] - 2 * HOUR_MS
    result = run_cli("dead", shop.queue, "--limit", "1")
    assert len(result.lines) == 3
    assert result.lines[-1] == f"listed 1 of 4 dead jobs in queue {shop.queue}; 1 examined"


@pytest.mark.parametrize(
    ("argv", "expected"),
    [
        (("--name", "send"), ["old send", "send", "late"]),
        (("--error", "Timeout"), ["old send", "late"]),
        (("--error", "again"), ["late"]),
        (("--older-than", "2h"), ["old send", "old other"]),
        (("--older-than", "4h"), []),
        (("--name", "send", "--error", "slow", "--older-than", "2h"), ["old send"]),
        (("--limit", "2", "--name", "send"), ["old send", "send"]),
        (("--name", "nobody"), []),
    ],
)
def test_filters_select_the_same_jobs_for_listing_and_purge(
    argv: tuple[str, ...], expected: list[str], run_cli: RunCli, shop: QueueFixture, dead_jobs: dict[str, str]
) -> None:
    meant = [dead_jobs[name] for name in expected]
    assert ids(run_cli("dead", shop.queue, "--json", *argv).json) == meant
    reply = run_cli("dead", shop.queue, "--purge", "--yes", "--json", *argv).json
    assert (reply["outcome"], reply["matched"], reply["jobs"]) == ("purged", len(meant), len(meant))
    assert shop.members(shop.keys.dead) == [job_id for job_id in dead_jobs.values() if job_id not in meant]
    for job_id in meant:
        assert shop.row(job_id) == {}


def test_retry_acts_only_after_confirmation(run_cli: RunCli, shop: QueueFixture, dead_jobs: dict[str, str]) -> None:
    result = run_cli("dead", shop.queue, "--retry", "--name", "send", answer="\n")
    assert result.code == 1
    assert f"Retry 3 dead jobs of queue {shop.queue} named 'send'?" in result.err
    assert shop.raw.execute("ZCARD", shop.keys.pending) == 0
    result = run_cli("dead", shop.queue, "--retry", "--name", "send", answer="yes\n")
    assert result.out == f"3 dead jobs of queue {shop.queue} named 'send' retried\n"
    assert shop.members(shop.keys.pending) == [dead_jobs["old send"], dead_jobs["send"], dead_jobs["late"]]
    assert shop.members(shop.keys.dead) == [dead_jobs["old other"]]


@pytest.mark.parametrize("action", ["--retry", "--purge"])
def test_job_retried_elsewhere_during_the_prompt_is_skipped(
    action: str, run_cli: RunCli, shop: QueueFixture, dead_jobs: dict[str, str]
) -> None:
    retry = admin.reprocess_job(shop.queue, dead_jobs["send"])
    result = run_cli("dead", shop.queue, action, answer="y\n", meanwhile=lambda: shop.run(retry))
    assert result.code == 0, result.err
    assert "3 dead jobs" in result.out
    assert result.out.endswith(f"; 1 skipped (no longer dead{', or a child was deleted' * (action == '--retry')})\n")
    assert shop.row(dead_jobs["send"])["state"] == "pending"
    assert shop.raw.execute("ZCARD", shop.keys.dead) == 0


@pytest.mark.slow
def test_purge_deletes_more_than_one_page_of_jobs(run_cli: RunCli, shop: QueueFixture) -> None:
    shop.dead()
    # As another client's dead jobs: 1,200 rows at once.
    for job_id in [mint() for _ in range(1_200)]:
        shop.raw.send(
            "HSET", shop.keys.job(job_id), "state", "dead", "attempts", "1", "payload", "x", "last_error", "e"
        )
        shop.raw.receive()
        shop.raw.execute("ZADD", shop.keys.dead, 0, job_id)
    assert run_cli("dead", shop.queue, "--json").json["total"] == 1_201
    assert run_cli("dead", shop.queue, "--purge", "--yes", "--limit", "700", "--json").json["jobs"] == 700
    assert run_cli("dead", shop.queue, "--purge", "--yes", "--older-than", "0ms", "--json").json["jobs"] == 501
    assert shop.raw.execute("EXISTS", shop.keys.dead) == 0


def test_no_prompt_without_dead_jobs(run_cli: RunCli, shop: QueueFixture) -> None:
    shop.put()
    result = run_cli("dead", shop.queue, "--purge")
    assert (result.code, result.err) == (0, "")
    assert run_cli("dead", shop.queue).lines == [f"listed 0 of 0 dead jobs in queue {shop.queue}; 0 examined"]


@pytest.mark.parametrize("span", ["2", "two hours", "-1h", "1y", "", "99999999999999w"])
def test_invalid_older_than_exits_2_and_deletes_nothing(
    span: str, run_cli: RunCli, shop: QueueFixture, dead_jobs: dict[str, str]
) -> None:
    result = run_cli("dead", shop.queue, "--purge", "--yes", "--older-than", span)
    assert result.code == 2
    assert len(result.err.splitlines()) == 1
    assert shop.members(shop.keys.dead) == list(dead_jobs.values())


def test_retry_and_purge_cannot_be_combined(run_cli: RunCli, shop: QueueFixture, dead_jobs: dict[str, str]) -> None:
    assert run_cli("dead", shop.queue, "--retry", "--purge", "--yes").code == 2
    assert len(shop.members(shop.keys.dead)) == 4


def test_without_a_queue_dead_jobs_are_listed_but_purge_is_refused(
    run_cli: RunCli, shop: QueueFixture, dead_jobs: dict[str, str]
) -> None:
    assert run_cli("dead", "--purge", "--yes").code == 2
    assert all(text in run_cli("dead").out for text in (shop.queue, "of 4 dead jobs", *dead_jobs.values()))
    assert {job["queue"] for job in json.loads(run_cli("dead", "--json").out)["jobs"]} == {shop.queue}
