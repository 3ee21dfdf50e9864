"""The reasons why a job or a queue is waiting, as data, and the ways to render them. `why.py` finds the reasons."""

from __future__ import annotations

from typing import Self

from echomq.protocol.fast_values import Record
from echomq.times.milliseconds import format_duration, utc_text


class Reason(Record, frozen=True):
    """One reason for waiting, and when it ends, if that is known."""

    text: str
    ends_ms: int | None = None
    remaining_ms: int | None = None
    """The time left until the reason ends, if it is to be shown."""
    connective: str = " until "
    """The words between `text` and the time `ends_ms`."""
    is_due_time: bool = False
    """Whether this reason is a job's own wait or due time, which its row in a list already shows."""

    @property
    def with_utc(self) -> str:
        """The reason with its exact time: `it sleeps (trial) until 2027-01-04 09:00:00 UTC, in 2h`."""
        if self.ends_ms is None:
            return self.without_utc
        remaining = "" if self.remaining_ms is None else f", in {format_duration(self.remaining_ms)}"
        return f"{self.text}{self.connective}{utc_text(self.ends_ms)}{remaining}"

    @property
    def without_utc(self) -> str:
        """The reason with only its relative time: `it sleeps (trial) for 2h`."""
        return self.text if self.remaining_ms is None else f"{self.text} for {format_duration(self.remaining_ms)}"


class Explanation(Record, frozen=True):
    """All the reasons why a job or a queue is waiting."""

    reasons: tuple[Reason, ...] = ()
    blocking_jobs: frozenset[str] = frozenset()
    """The ids of the jobs that this job, or a schedule of this queue, waits for."""

    @property
    def with_utc(self) -> str | None:
        """The public `why`, or None if there is no reason."""
        return "; ".join(reason.with_utc for reason in self.reasons) or None

    @property
    def without_utc(self) -> str | None:
        """The text for a page that shows local times, or None if there is no reason."""
        return "; ".join(reason.without_utc for reason in self.reasons) or None


class Explained:
    """Lets a public dataclass carry the `Explanation` from which its field `why` was rendered.

    The explanation is not a field, so the constructor, equality, repr, `asdict` and pickling ignore it. A copy, such
    as one made by `replace`, has only the text of `why`, unless the explanation is attached to it again.
    """

    __slots__ = ("_explanation",)
    why: str | None

    @property
    def internal_explanation(self) -> Explanation:
        """The attached explanation, or else one whose only reason is `why`."""
        attached: Explanation | None = getattr(self, "_explanation", None)
        return attached or Explanation((Reason(self.why),) if self.why else ())

    def internal_attach(self, explanation: Explanation) -> Self:
        """Attach the explanation of `why` to this newly built object, and return the object."""
        object.__setattr__(self, "_explanation", explanation)
        return self
