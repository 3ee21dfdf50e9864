"""Lets a starting worker wait for a server that is not up yet, is loading or busy, or is still a replica."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable
from typing import Final

from echomq.app.errors import StartupError
from echomq.identity.errors import EchoMQError
from echomq.protocol.backoff import Exponential, delay_ms
from echomq.runtime.connection_factory import ConnectionFactory
from echomq.wire.outage import is_outage

log: Final = logging.getLogger("echomq.worker")

_BACKOFF: Final = Exponential(base=100, cap=1_000)
_SLOW_S: Final = 2.0
_REMIND_S: Final = 30.0


class ServerWait:
    """Retries a worker's startup steps until the server is available. Unless `patient`, each step is tried once."""

    def __init__(self, connections: ConnectionFactory, *, patient: bool) -> None:
        self._connections = connections
        self._patient = patient

    async def retry(self, step: Callable[[], Awaitable[object]]) -> None:
        """Run `step` until it succeeds. Raises errors that waiting will not fix."""
        remind_at = time.monotonic()
        failures = 0
        while True:
            try:
                await (step() if failures or not self._patient else _run_and_log_if_slow(step))
            except EchoMQError as error:
                if not (self._patient and is_outage(error)):
                    raise
                if time.monotonic() >= remind_at:
                    remind_at = time.monotonic() + _REMIND_S
                    log.warning("waiting for the server: %s", error)
            else:
                return
            failures += 1
            await asyncio.sleep(delay_ms(_BACKOFF, failures) / 1_000)

    async def start_hooks(self, start: Callable[[], Awaitable[object]]) -> None:
        """Run the startup hooks. If they fail while the server is down, run them once more when it is up.

        The first try does not wait, because a hook may be what makes the server reachable.
        """
        try:
            await start()
        except StartupError as error:
            if not (self._patient and await self._wait_if_outage(error)):
                raise
            await start()

    async def _wait_if_outage(self, error: StartupError) -> bool:
        try:
            await self._connect()
        except EchoMQError as refusal:
            if not is_outage(refusal):
                return False
            log.warning("%s; the startup hooks will run again once the server is reachable", error)
            await self.retry(self._connect)
            return True
        return is_outage(error.__cause__)

    async def _connect(self) -> None:
        await (await self._connections.aconnect("start")).close()


async def _run_and_log_if_slow(step: Callable[[], Awaitable[object]]) -> None:
    """Run `step`, and log a message if it is slow.

    A connector retries a loading or busy server for a while before it fails.
    """
    note = asyncio.get_running_loop().call_later(_SLOW_S, log.info, "waiting for the server, which is not ready yet")
    try:
        await step()
    finally:
        note.cancel()
