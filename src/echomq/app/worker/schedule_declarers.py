"""Tells from the heartbeats which live workers declare a schedule, and with what code.

For what this worker's own code declares, see `schedule_declarations.py`.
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
    """What a heartbeat says of its queue's schedules, by name. Older workers don't say, and so may declare any."""

    host: str
    pid: int
    schedules: dict[str, str] | None = None
    """The `source_digest` of each."""
    schedule_versions: dict[str, str] = {}
    """The `version_of` each."""


def live_workers(queue: str, *, starting: bool = False) -> Plan[list[Declarer]]:
    """Return a queue's live workers. One that was killed counts for 30 seconds, unless it was on this host.

    Containers can share a host's name without seeing its processes, so only a start goes by the process alone.
    """
    found: list[Declarer] = []
    here = socket.gethostname()
    for seen in (yield workers.seen(queue)):
        with suppress(ValueError, RecursionError, msgspec.DecodeError):  # any client may have written it
            each = msgspec.json.decode(seen.info, type=Declarer)
            is_here = each.host == here and (starting or seen.silent_ms > LIVE_MS / 2)
            if seen.silent_ms <= 2 * LIVE_MS and (not is_here or process_exists(each.pid)):
                found.append(each)
    return found


def declarers_of(place: SchedulePlace, *, starting: bool = False) -> Plan[list[Declarer]]:
    """Return the live workers that declare a schedule. Read its record first: a worker beats before it registers."""
    found = yield from live_workers(place.queue, starting=starting)
    return [each for each in found if each.schedules is None or place.name in each.schedules]


def version_of(definition: ScheduleDefinition | None) -> str:
    """Hash a schedule's times, arguments and options."""
    return sha256(msgspec.msgpack.encode(definition and sorted(definition.fields().items()))).hexdigest()[:12]


@cache
def source_digest(package: str) -> str:
    """Hash the files of the imported modules of a top-level package or module."""
    modules = [module for name, module in sorted(sys.modules.copy().items()) if name.partition(".")[0] == package]
    digest = sha256()
    for module in modules or [sys.modules["__main__"]]:
        with suppress(OSError):
            digest.update(Path(getattr(module, "__file__", None) or "").read_bytes())
    return digest.hexdigest()[:12]
