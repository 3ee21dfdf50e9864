"""Eager mode outside of tests, for a project that runs without a server (docs/django.md)."""

from __future__ import annotations

import atexit
import logging
import threading
from contextvars import ContextVar, copy_context
from dataclasses import replace
from typing import Final

from echomq.app.app import App
from echomq.app.client.send_options import SendOptions
from echomq.identity.id_format import unix_ms
from echomq.identity.minter import wall_clock_ms
from echomq.protocol.replies import State
from echomq.protocol.verbs.callbacks import Callback
from echomq.testing.eager_mode import Eager, EagerJob

log: Final = logging.getLogger("echomq.worker")

_KEEP_MS: Final = 3_600_000
_is_starting: Final = ContextVar("echomq is starting", default=False)
"""True while the startup hooks run, because they may send jobs themselves."""


class AlwaysEager(Eager):
    """Eager mode for use outside tests.

    Unlike `mq.eager()`, it runs the startup hooks before its first job, logs dead jobs, and forgets old jobs.
    """

    def __init__(self, mq: App) -> None:
        super().__init__(mq)
        self._starting, self._adding = threading.Lock(), threading.Lock()
        self._has_started = False

    def _open(self) -> None:
        self._use_backend(replace(self.mq.backend, eager=self))

    def _add(self, queue: str, payload: bytes, options: SendOptions, job_id: str | None = None) -> EagerJob:
        if not _is_starting.get():
            with self._starting:
                if not self._has_started:
                    copy_context().run(self._start)
        with self._adding:
            self._forget_old_jobs()
            return super()._add(queue, payload, options, job_id)

    def _start(self) -> None:
        _is_starting.set(True)
        if self._prepare_lifespan():
            self._loop.run(self._lifespan.start(self.mq.lifespan_hooks))
            atexit.register(self._close)
        self._has_started = True

    def _close(self) -> None:
        atexit.unregister(self._close)
        super()._close()

    def _settle(self, job: EagerJob, value: object) -> tuple[bool, list[Callback | None]]:
        again, callbacks = super()._settle(job, value)
        if job.ending.state is State.DEAD:
            log.error("job %s is dead: %s", job.id, job.ending.error, extra={"job_id": job.id})
        return again, callbacks

    def _forget_old_jobs(self) -> None:
        """Once the oldest job is two hours old, drop all jobs that are over an hour old."""
        since_ms = wall_clock_ms() - _KEEP_MS
        if self._sent and unix_ms(self._sent[0].id) < since_ms - _KEEP_MS:
            self._sent = [job for job in self._sent if unix_ms(job.id) >= since_ms]
            jobs = self._jobs = {job.id: self._jobs[job.id] for job in self._sent}
            self._own_ids = {key: holder for key, holder in self._own_ids.items() if holder in jobs}
            self._throttles = {key: held for key, held in self._throttles.items() if held[0] in jobs}
