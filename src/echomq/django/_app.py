"""The project's `EchoMQ`, which its settings describe."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from echomq.app.echomq import EchoMQ
from echomq.app.processes.app_loader import TARGETS
from echomq.app.testing.methods import TIMEOUT
from echomq.app.times import Seconds
from echomq.django._settings import misconfigured, options_of, own_entry
from echomq.identity.errors import EchoMQError

if TYPE_CHECKING:
    from echomq.app.testing.drain import Drained

TARGET: Final = "echomq.django:mq"

ALIAS, _ENTRY = own_entry()
OPTIONS: Final = options_of(ALIAS, _ENTRY)


def _create() -> EchoMQ:
    queues: list[str] = []
    for given in (_ENTRY.get("QUEUES", ["default"] if _ENTRY else []), OPTIONS.app.get("queues", [])):
        if isinstance(given, str):
            raise misconfigured(ALIAS, f"the queues must be a list of names, not a text; write [{given!r:.200}]")
        queues += given
    options: dict[str, Any] = {"keep_info": True, **OPTIONS.app, "queues": queues}
    try:
        return EchoMQ(**options)
    except EchoMQError as error:
        raise misconfigured(ALIAS, error) from None


mq: Final = _create()
TARGETS[mq] = TARGET


def drain(
    *, retries: bool = False, schedules: bool = False, raise_errors: bool = False, timeout: Seconds | None = TIMEOUT
) -> Drained:
    """Inside `mq.testing()`, run the ready jobs and tasks one at a time, on the test's own database connections.

    The options are those of `mq.drain`.
    """
    return mq.drain_blocking(
        retries=retries, schedules=schedules, raise_errors=raise_errors, concurrency=1, timeout=timeout
    )
