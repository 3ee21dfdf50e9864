"""A process remembers only the lanes that its jobs have paused most recently."""

from __future__ import annotations

from echomq.app.jobs.lane_pauses import LanePauses


def test_lane_with_the_oldest_pause_is_forgotten_beyond_ten_thousand_lanes() -> None:
    pauses, lanes = LanePauses(), [str(number) for number in range(10_000)]
    for lane in [*lanes, "0", "one more"]:
        pauses.add("mail", lane)
    assert [lane for lane in [*lanes, "one more"] if not pauses.has_pause_since("mail", lane, 0)] == ["1"]
