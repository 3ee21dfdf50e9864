"""Tells this program's stored schedules from those of other programs that share its queues.

A worker may stop only its own program's schedules. Another program may be scaled to zero, and then only a due run
starts its worker.
"""

from __future__ import annotations

import sys
from contextlib import suppress
from importlib.util import find_spec
from itertools import accumulate

from echomq.app.app import App
from echomq.app.default_names import module_of
from echomq.protocol.stored_schedules import StoredSchedule
from echomq.worker.declared_schedules.schedule_declarations import job_in, owner_of


class Program:
    """The code that a worker has loaded at its start. It declares no schedules of the jobs that it imports later."""

    def __init__(self, mq: App) -> None:
        self.packages = {owner_of(job) for job in mq.jobs.values()}
        self._jobs = set(mq.names)
        self._modules = {*sys.modules.copy(), *(module_of(job.function) for job in mq.jobs.values())}

    def has_package_of(self, stored: StoredSchedule) -> bool:
        """Whether the package that declared a schedule is in this program, or was removed from it.

        If a deploy removes one package and adds another, the result looks like another program, so the removed
        package's schedules go on.
        """
        return stored.owner in self.packages or self.packages <= set(stored.text("packages").split("\n"))

    def would_declare(self, stored: StoredSchedule) -> bool:
        """Whether this worker would declare a schedule of its packages, unless it was deleted from the code."""
        if job_in(stored) in self._jobs:
            return True
        # The job is deleted, or in a module that this worker doesn't import, or of another program called `tasks`.
        return not self._jobs.isdisjoint(stored.origin.jobs) and self._has_all_of(stored.origin.module)

    def _has_all_of(self, module: str) -> bool:
        """Whether a module is imported, or no longer exists. Finding that out imports nothing."""
        missing = [name for name in accumulate(module.split("."), "{}.{}".format) if name not in self._modules]
        with suppress(ImportError, ValueError):  # its parent is no longer a package
            return not missing or find_spec(missing[0]) is None
        return True
