"""The digests by which other workers tell whether this worker has another version of a job (protocol §5)."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from echomq.app.app import App
from echomq.app.jobs.job_function import JobFunction, arguments_of
from echomq.app.payload.signature import Arguments
from echomq.app.payload.signature_digest import signature_digest
from echomq.protocol.verbs.declined import SHORT_DIGEST


class JobDigests:
    """One digest for the jobs that an app has now, and one for each job that it imports later.

    So workers with the same code have the same digest for a job, whatever else each has imported on demand.
    """

    def __init__(self, mq: App) -> None:
        self._names = mq.names
        self._names_at_start = frozenset(mq.names)
        self._imported: Mapping[str, str] = {}
        self.at_start = signature_digest((job.arguments for job in mq.jobs.values()), mq.codecs.names)

    def imported(self) -> Mapping[str, str]:
        """Return the digests of the jobs that were registered after the start, by name and alias."""
        if len(self._names) != len(self._names_at_start) + len(self._imported):
            jobs = dict(self._names).items()  # copy, because another thread may be importing further jobs
            self._imported = {
                name: self._imported.get(name) or self._digest_of(job)
                for name, job in jobs
                if name not in self._names_at_start
            }
        return self._imported

    def _digest_of(self, job: JobFunction[..., Any]) -> str:
        arguments: list[Arguments] = []
        with suppress(Exception):  # a bad definition is reported when the job runs
            # Don't use `job.arguments`: if the job's module is half imported, it would cache unresolved annotations.
            arguments.append(arguments_of(job))
        # End with the short digest, which says that this version has declined the job to a reader who lacks the name.
        return signature_digest(arguments, [self.at_start])[:SHORT_DIGEST] + self.at_start[:SHORT_DIGEST]
