"""The schedules in examples/schedules.py are listed and run."""

from __future__ import annotations

import json
import re

import pytest

from support.examples import run
from support.servers import Server


@pytest.mark.slow
def test_schedules_example_registers_lists_and_runs_its_schedules(server: Server) -> None:
    said = run(server, "examples/schedules.py")
    assert "seconds: registered\nmornings: registered\n" in said
    assert re.search(r"^seconds +0:00:01 +next at ", said, re.MULTILINE)
    assert re.search(r"^mornings +0 9 \* \* MON-FRI +next at \d{4}-\d\d-\d\d 0[78]:00:00 UTC$", said, re.MULTILINE)
    assert "mornings: unchanged" in run(server, "examples/schedules.py")

    with server.client() as raw:
        rows = raw.execute("KEYS", "emq:{default}:job:*")
        on_demand = [json.loads(raw.execute("HGET", row, "payload"))["slot_ms"] % 1_000 for row in rows]
    assert len(on_demand) == 2

    worked = run(server, "-m", "echomq.cli", "worker", "examples.schedules:mq", "--burst")
    reports = re.findall(r"report for ada, slot [\d:]+\.(\d+)", worked)
    assert len(reports) >= 2, "one for each run on demand"
    on_the_grid = [0] * (len(reports) - 2)
    assert sorted(int(each) / 1_000 for each in reports) == sorted(on_the_grid + on_demand)
    names = run(server, "-m", "echomq.cli", "schedules", "default")
    for name in ("seconds", "mornings", "examples.schedules.tidy", "examples.schedules.ping"):
        assert name in names
