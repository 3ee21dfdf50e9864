"""The model's schedules (protocol §9)."""

from __future__ import annotations

from dataclasses import dataclass, field

from echomq.protocol.verbs.repeat import Fired, Firing, Registration
from support.statemachine.model import LAST, Span
from support.statemachine.model_jobs import JobModel


@dataclass(slots=True)
class ModelSchedule:
    """A schedule's definition and next run time."""

    every_ms: int
    template: bytes
    at: Span


@dataclass(slots=True)
class RepeatModel(JobModel):
    """A queue with schedules."""

    repeats: dict[str, ModelSchedule] = field(default_factory=dict)
    first_name: str | None = None

    def begin(self, now: Span) -> None:
        """Reset the state for a new step."""
        JobModel.begin(self, now)
        self.first_name = None

    def owed(self, before: int) -> Span:
        """Add one wake token if a schedule has become the earliest."""
        owed = JobModel.owed(self, before)
        if self.first_name is not None and not self.swept:
            first = min(self.repeats, key=lambda name: (self.repeats[name].at.low, name))
            owed += first == self.first_name
        return owed

    def next_at(self) -> Span | None:
        """Return the earliest time of any scheduled job, schedule or rest. A newly released parent's is inexact."""
        spans = [*self.schedule.values(), *(each.at for each in self.repeats.values())]
        spans += [rest.ends for rest in self.rests.values()]
        return Span(min(span.low for span in spans), min(span.high for span in spans)) if spans else None

    def register(self, name: str, every_ms: int, template: bytes, first_ms: int) -> bool:
        if name in self.repeats:
            return False
        self.repeats[name] = ModelSchedule(every_ms, template, Span.at(first_ms))
        self.first_name = name
        return True

    def upsert(self, name: str, every_ms: int, template: bytes, first_ms: int) -> Registration:
        old = self.repeats.get(name)
        if old is None:
            self.register(name, every_ms, template, first_ms)
            return Registration.REGISTERED
        if (old.every_ms, old.template) == (every_ms, template):
            return Registration.UNCHANGED
        if old.every_ms != every_ms:
            old.at, self.first_name = Span.at(first_ms), name
        old.every_ms, old.template = every_ms, template
        return Registration.UPDATED

    def cancel(self, name: str) -> bool:
        return self.repeats.pop(name, None) is not None

    def due(self, now_ms: int, limit: int) -> list[tuple[str, int, bytes]]:
        come = sorted((r.at.low, name) for name, r in self.repeats.items() if r.at.low <= now_ms)
        return [(name, self.repeats[name].every_ms, self.repeats[name].template) for _, name in come[:limit]]

    def advance(self, name: str, next_ms: int) -> bool:
        if name not in self.repeats:
            return False
        self.repeats[name].at = Span.at(next_ms)
        return True

    def fire(self, name: str, score: int, job_id: str) -> tuple[Firing, Span | None]:
        """Return the verdict and the range of the schedule's next score."""
        if name not in self.repeats:
            return Firing.LOST, None
        known = self.repeats[name]
        if known.at.low != score:
            return Firing.LOST, known.at
        if score > self.now.high:
            return Firing.EARLY, known.at
        if self.known(job_id):
            return Firing.DUPLICATE, known.at
        self.enqueue(job_id, known.template)

        def following(now: int) -> int:
            return min(score + known.every_ms * ((now - score) // known.every_ms + 1), LAST)

        known.at = Span(following(self.now.low), following(self.now.high))
        return Firing.FIRED, known.at

    def settle_repeats(self, scores: dict[str, float]) -> list[str]:
        """List the differences between the server's schedules and the model's."""
        if set(scores) != set(self.repeats):
            return [f"recurrences: the model has {set(self.repeats)}, the server {set(scores)}"]
        out: list[str] = []
        for name, score in scores.items():
            known = self.repeats[name]
            if score not in known.at or (known.at.low != known.at.high and (score - known.at.low) % known.every_ms):
                out.append(f"recurrence {name}: {score} is not within {known.at}, off its grid")
            known.at = Span.at(int(score))
        return out


def agrees(fired: Fired, verdict: Firing, at: Span | None) -> bool:
    """Whether a reply matches the model's prediction."""
    return fired.verdict is verdict and (fired.next_ms is None if at is None else fired.next_ms in at)
