"""Settings that make claiming ahead independent of the machine's speed."""

from __future__ import annotations

import pytest

from echomq.runtime.consumer import claim_ahead, pace, reserved_slots

GREEDY = {"WAIT_S": 600, "_AHEAD_S": 600, "_CHECK_S": 600, "_NEAR_S": 600}


def claim_greedily(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let consumers claim all the jobs that they may, and let those jobs wait for a slot without a limit."""
    for name, value in GREEDY.items():
        monkeypatch.setattr(claim_ahead, name, value)
    monkeypatch.setattr(pace, "exp", lambda _: 1.0)  # it forgets no finished job
    monkeypatch.setattr(reserved_slots, "LONG_S", 600)
