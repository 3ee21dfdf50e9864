"""`echomq health --here` speaks for the workers of this machine only."""

from __future__ import annotations

import json
import os
import socket
from typing import Any

import pytest

from echomq.protocol.verbs import workers


def beat(shop: Any, name: str, ago_ms: int = 0, **info: object) -> None:
    about = {"host": socket.gethostname(), "pid": os.getpid(), "in_hand": 0, "started_ms": 1, **info}
    shop.run(workers.beat(shop.queue, name, json.dumps(about)))
    shop.raw.execute("ZADD", shop.keys.workers, shop.raw.now_ms() - ago_ms, name)


def test_here_flag_reports_healthy_only_if_a_local_worker_is_alive_and_none_is_hung(run_cli: Any, shop: Any) -> None:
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
    run_cli: Any, shop: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("echomq.cli.local_health.SECOND_LOOK_S", 0)
    shop.wait_until_aged(shop.put())
    beat(shop, "w")
    assert run_cli("health", "--here").code == 0
    assert run_cli("health", "--here", "--late", "0").code == 4
    shop.hold()
    assert run_cli("health", "--here", "--late", "0").code == 0


def test_silence_option_accepts_a_duration_or_seconds(run_cli: Any, shop: Any) -> None:
    beat(shop, "w", 60_000)
    assert [run_cli("health", "--here", "--silence", span).code for span in ("30s", "4m", "240")] == [3, 0, 0]
