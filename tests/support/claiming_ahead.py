"""Settings that make claiming ahead independent of the machine's speed."""

from __future__ import annotations

import pytest

from echomq.runtime.consumer import claim_ahead, handler_runner, pace, reserved_slots, sprints

GREEDY = {"WAIT_S": 600, "_AHEAD_S": 600, "_CHECK_S": 600, "_NEAR_S": 600}


def claim_greedily(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let consumers claim all the jobs that they may, and let those jobs wait for a slot without a limit."""
    for name, value in GREEDY.items():
        monkeypatch.setattr(claim_ahead, name, value)
    monkeypatch.setattr(pace, "exp", lambda _: 1.0)  # it forgets no finished job
    monkeypatch.setattr(reserved_slots, "LONG_S", 600)


def count_all_as_brief(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let queues take turns and sprint, however long their jobs take."""
    for module in (claim_ahead, handler_runner, sprints):
        monkeypatch.setattr(module, "BRIEF_S", 600)
    for name in ("_FIRST_CREDIT_S", "_MAX_CREDIT_S"):
        monkeypatch.setattr(sprints, name, 600)
