"""`echomq audit` finds inconsistent data and repairs lane counts."""

from __future__ import annotations

import pytest

from echomq.protocol.verbs import lanes
from support.cli_fixtures import QueueFixture, RunCli

ACME = lanes.lane_id("acme")


def test_audit_of_a_consistent_queue_reports_no_problems(run_cli: RunCli, shop: QueueFixture) -> None:
    shop.dead()
    shop.hold()
    shop.put()
    shop.lane("acme")
    shop.later()
    result = run_cli("audit", shop.queue)
    assert (result.code, result.out) == (0, f"queue {shop.queue}: no problems\n")
    assert run_cli("audit", shop.queue, "--json").json == {"queue": shop.queue, "breaches": []}


def test_wrong_lane_counts_are_reported_and_repaired_with_mend_flag(run_cli: RunCli, shop: QueueFixture) -> None:
    shop.lane("acme")
    shop.raw.execute("HSET", shop.keys.gactive, ACME, 5)
    shop.raw.execute("DEL", shop.keys.ring)
    result = run_cli("audit", shop.queue)
    assert result.code == 1
    assert f"{shop.queue}: gactive of {ACME}" in result.out
    assert result.lines[-1].startswith(f"queue {shop.queue}: 2 problems")
    result = run_cli("audit", shop.queue, "--mend")
    assert result.code == 0
    assert result.lines[-1] == f"queue {shop.queue}: 2 problems, 0 left after the repair"
    assert shop.raw.execute("LRANGE", shop.keys.ring, 0, -1) == [ACME.encode()]
    assert shop.raw.execute("EXISTS", shop.keys.gactive) == 0
    assert run_cli("audit", shop.queue).code == 0


@pytest.mark.leaves_unsound("a job in two places")
def test_unrepairable_problem_is_reported_and_exits_1(run_cli: RunCli, shop: QueueFixture) -> None:
    job_id = shop.put()
    shop.raw.execute("ZADD", shop.keys.dead, 0, job_id)
    result = run_cli("audit", shop.queue, "--mend", "--json")
    assert result.code == 1
    assert job_id in {breach["subject"] for breach in result.json["breaches"]}
    assert result.json["left"] == result.json["breaches"]
