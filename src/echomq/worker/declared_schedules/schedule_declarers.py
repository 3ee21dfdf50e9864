"""Uses the heartbeats to find which live workers declare a schedule, and with which version of the code.

For the schedules that this worker's own code declares, see `schedule_declarations.py`.
"""

from __future__ import annotations

import socket
import sys
from contextlib import suppress
from functools import cache
from hashlib import sha256
from pathlib import Path

import msgspec

from echomq.app.inspect.workers import process_exists
from echomq.protocol.call import Plan
from echomq.protocol.schedule_records import ScheduleDefinition
from echomq.protocol.stored_schedules import SchedulePlace
from echomq.protocol.verbs import workers
from echomq.protocol.views.queue_view import LIVE_MS


class Declarer(msgspec.Struct, frozen=True):
    """A worker and the schedules that it declares in a queue, as reported in its heartbeat."""

    host: str
    pid: int
    schedules: dict[str, str] = {}
    """The `source_digest` of each schedule's package, by schedule name."""
    schedule_versions: dict[str, str] = {}
    """The hash of each schedule's definition (see `version_of`), by schedule name."""


def live_workers(queue: str, *, starting: bool = False) -> Plan[list[Declarer]]:
    """Return a queue's live workers. A killed worker counts as live for 30 seconds, unless it ran on this host.

    A worker on this host counts as dead if its process doesn't exist. But containers can share a host name without
    seeing each other's processes, so unless `starting` is set, the worker's heartbeat must also be late.
    """
    found: list[Declarer] = []
    here = socket.gethostname()
    for seen in (yield workers.seen(queue)):
        with suppress(ValueError, RecursionError, msgspec.DecodeError):  # any client may have written it
            worker = msgspec.json.decode(seen.info, type=Declarer)
            is_here = worker.host == here and (starting or seen.silent_ms > LIVE_MS / 2)
            if seen.silent_ms <= 2 * LIVE_MS and (not is_here or process_exists(worker.pid)):
                found.append(worker)
    return found


def declarers_of(place: SchedulePlace, *, starting: bool = False) -> Plan[list[Declarer]]:
    """Return the live workers that declare a schedule.

    Read the stored schedule before calling this. A worker sends its heartbeat before it registers its schedules, so in
    this order the worker that wrote the schedule is never missed.
    """
    found = yield from live_workers(place.queue, starting=starting)
    return [worker for worker in found if place.name in worker.schedules]


def version_of(definition: ScheduleDefinition | None) -> str:
    """Hash a schedule's times, arguments and options."""
    return sha256(msgspec.msgpack.encode(definition and sorted(definition.fields().items()))).hexdigest()[:12]


@cache
def source_digest(package: str) -> str:
    """Hash the files of the imported modules of a top-level package or module."""
    modules = [module for name, module in sorted(sys.modules.copy().items()) if name.partition(".")[0] == package]
    digest = sha256()
    for module in modules or [sys.modules["__main__"]]:
        with suppress(Exception):  # the file may be gone, and `sys.modules` may hold any object
            digest.update(Path(getattr(module, "__file__", None) or "").read_bytes())
    return digest.hexdigest()[:12]
