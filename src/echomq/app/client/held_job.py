"""`HeldJob`: the handle of a job that waits for a commit. For the waiting itself, see `django/_commits.py`."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from msgspec.structs import force_setattr

from echomq.app.client.job_handle import Job
from echomq.app.client.successor_warning import warn_if_running_job
from echomq.identity.errors import InvalidInputError


class HeldJob(Job[Any], frozen=True, eq=False):
    """A handle that refuses what only the server could answer, for as long as its job waits. It never sends the job."""

    blocks: Sequence[Callable[[], bool]] = ()
    """For each atomic block that the job waits for, a function that says whether the block is still open."""
    undecided: tuple[str, ...] = ()
    """The attributes that depend on whether the send turns out to be a duplicate."""

    def __getattribute__(self, name: str) -> Any:
        if name in object.__getattribute__(self, "undecided"):
            self.internal_check_sent(f"its `{name}` is not known yet")
        return object.__getattribute__(self, name)

    def __repr__(self) -> str:
        return f"<job {self.name} in {self.queue}, which waits for a commit>" if self._waits() else super().__repr__()

    def internal_check_sent(self, consequence: str = "you cannot wait for it, read its stream or change it") -> None:
        """Raise `InvalidInputError` if the job still waits."""
        if self._waits():
            raise InvalidInputError(
                f"job {self.name!r} will be sent when the transaction commits, so {consequence}: use its handle after "
                "the atomic block, or send the job inside `with echomq.django.at_once():`"
            )

    def internal_sent_as(self, job_id: str, *, is_duplicate: bool) -> None:
        """Take the server's answer. The handle of a duplicate becomes that of the other job, as after any send."""
        super().internal_sent_as(job_id, is_duplicate=is_duplicate)
        if is_duplicate:
            warn_if_running_job(self.name, job_id)
            force_setattr(self, "id", job_id)
            force_setattr(self, "duplicate", True)
            force_setattr(self, "keeps_result", True)

    def _waits(self) -> bool:
        return any(is_open() for is_open in self.blocks)
