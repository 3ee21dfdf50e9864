"""`LaneInfo`: a lane's counts and settings."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import timedelta

from echomq.app.inspect.overview import lanes_of
from echomq.app.inspect.why import why_lane
from echomq.identity.id_format import check
from echomq.identity.times import span
from echomq.protocol import discovery
from echomq.protocol.call import Plan
from echomq.protocol.errors import InvalidInputError
from echomq.protocol.verbs.lanes import lane_id
from echomq.protocol.views.lane_view import LaneView


@dataclass(frozen=True, slots=True)
class LaneInfo:
    """A snapshot of a lane. `depth` counts its pending jobs, and `oldest` is the id of the first."""

    queue: str
    name: str | None
    id: str
    depth: int
    claimable: int
    active: int
    oldest: str | None
    oldest_age: timedelta | None
    limit: int | None
    weight: int | None
    paused: bool
    why: str | None
    """Why it holds its jobs back, in words."""


def group_of(lane: str) -> str:
    """Return the id of a lane that is given by name or id."""
    try:
        return check(lane)
    except InvalidInputError:
        return lane_id(lane)


def lanes(queue: str) -> Plan[list[LaneInfo]]:
    """Read all lanes of a queue, the longest first."""
    found = yield from lanes_of(queue)
    now_ms: int = (yield discovery.clock(queue)) if found else 0
    return [lane_info(queue, each, now_ms) for each in longest_first(found)]


def longest_first(found: Iterable[LaneView]) -> list[LaneView]:
    return sorted(found, key=lambda each: (-each.depth, -each.in_hand, each.text or each.group))


def lane_info(queue: str, lane: LaneView, now_ms: int) -> LaneInfo:
    due_ms = lane.oldest_due_ms
    return LaneInfo(
        queue=queue,
        name=lane.text,
        id=lane.group,
        depth=lane.depth,
        claimable=lane.servable,
        active=lane.in_hand,
        oldest=lane.oldest,
        oldest_age=None if due_ms is None else span(max(0, now_ms - due_ms)),
        limit=lane.limit,
        weight=lane.weight,
        paused=lane.paused,
        why=why_lane(lane),
    )
