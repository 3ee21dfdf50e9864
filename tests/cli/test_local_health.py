"""`echomq health --here` speaks for the workers of this machine only."""

from __future__ import annotations

import json
import os
import socket

import pytest

from echomq.protocol import claim_time
from echomq.protocol.replies import Claimed
from echomq.protocol.verbs import declined, workers
from support.cli_fixtures import QueueFixture, RunCli


def beat(shop: QueueFixture, name: str, ago_ms: int = 0, **info: object) -> None:
    about = {"host": socket.gethostname(), "pid": os.getpid(), "in_hand": 0, "started_ms": 1, **info}
    shop.run(workers.beat(shop.queue, name, json.dumps(about)))
    shop.raw.execute("ZADD", shop.keys.workers, shop.raw.now_ms() - ago_ms, name)


def test_here_flag_reports_healthy_only_if_a_local_worker_is_alive_and_none_is_hung(
    run_cli: RunCli, shop: QueueFixture
) -> None:
    beat(shop, "far", host="elsewhere")
    assert run_cli("health", "--here").code == 3
    beat(shop, "live")
    beat(shop, "ended", 60_000, pid=2**30)
    assert run_cli("health", "--here").lines == ["live: healthy, 0 active jobs"]
    beat(shop, "hung", 60_000)
    reply = run_cli("health", "--here", "--json").json
    assert (reply["exit_code"], [each["code"] for each in reply["workers"]]) == (3, [0, 3])
    beat(shop, "successor", started_ms=shop.raw.now_ms())
    assert run_cli("health", "--here").code == 0


def test_here_flag_reports_a_backlog_as_unhealthy_only_if_the_worker_is_idle(
    run_cli: RunCli, shop: QueueFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("echomq.cli.local_health.SECOND_LOOK_S", 0)
    shop.wait_until_aged(shop.put())
    beat(shop, "w")
    assert run_cli("health", "--here").code == 0
    assert run_cli("health", "--here", "--late", "0").code == 4
    shop.hold()
    assert run_cli("health", "--here", "--late", "0").code == 0


def test_declined_job_counts_as_waiting_but_is_not_blamed_on_an_idle_worker(
    run_cli: RunCli, shop: QueueFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("echomq.cli.local_health.SECOND_LOOK_S", 0)
    job_id, _ = shop.hold()
    shop.wait_until_aged(job_id)
    options = {"name": "new", "digest": "", "delay_ms": 3_600_000, "spacing_ms": 0, "in_order": False}
    call = declined.decline(shop.queue, Claimed(job_id, b"", 1, 0, 0), first_due_ms=1, **options)
    shop.run(claim_time.for_put_off(call, 0, refund=False))
    assert run_cli("health").code == 3
    beat(shop, "w")
    assert "healthy, 1 job waiting, the oldest " in run_cli("health").lines[0]
    assert "1 declined" in " ".join(run_cli("queues", shop.queue).lines)
    assert run_cli("health", "--here", "--late", "0").code == 0
    assert shop.run(declined.recall(shop.queue, [":new"], 1)) == 1
    assert run_cli("health", "--here", "--late", "0").code == 0


def test_silence_option_accepts_a_duration_or_seconds(run_cli: RunCli, shop: QueueFixture) -> None:
    beat(shop, "w", 60_000)
    assert [run_cli("health", "--here", "--silence", span).code for span in ("30s", "4m", "240")] == [3, 0, 0]
