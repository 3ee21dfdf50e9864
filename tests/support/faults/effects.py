"""What jobs have done in a run, and which of it they may do twice."""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import NamedTuple

from support.faults.simulation.replica import LaggingReplica
from support.faults.simulation.scheduler import Process

_NOTICE_S = 20
"""After a server has fallen back, every run learns of it within this time, at the latest when it renews its lease."""


class Effect(NamedTuple):
    """Something that a job did, under a tag that should occur only once."""

    tag: str
    job_id: str
    claim: int
    process: Process
    at: float

    @property
    def run(self) -> tuple[str, int, Process]:
        return self.job_id, self.claim, self.process


def repeats(tag: str, effects: Sequence[Effect], replica: LaggingReplica | None) -> str | None:
    """Return the problem if a tag has occurred more often than the faults allow.

    A job records its progress between two effects. So only the last effect of a killed or frozen run may be repeated,
    under a later claim. If `replica` has taken over, the same holds for the last effect of each run before the replica
    fell behind, and for those that followed.
    """

    def is_last(effect: Effect, before: float = math.inf) -> bool:
        return not any(later.run == effect.run and effect.at < later.at < before for later in effects)

    def may_be_forgotten(effect: Effect) -> bool:
        return bool(replica and effect.at < replica.took_over_at + _NOTICE_S and is_last(effect, replica.behind_since))

    occurrences = [effect for effect in effects if effect.tag == tag]
    if len({effect.job_id for effect in occurrences}) > 1:
        return f"ran as two jobs: {tag}"
    kept = sorted((effect for effect in occurrences if not may_be_forgotten(effect)), key=lambda effect: effect.claim)
    is_excused = len({effect.claim for effect in kept}) == len(kept) and all(
        (effect.process.is_killed or effect.process.frozen_until_us) and is_last(effect) for effect in kept[:-1]
    )
    return None if is_excused else f"ran twice: {tag}"
