"""The worker's handle on one job process, and the messages between them.

The other side is `worker/inside_job_process/main_loop.py`.
"""

from __future__ import annotations

import asyncio
import logging
import threading
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, fields
from functools import partial
from pathlib import Path
from typing import Any, Final

from msgspec.structs import astuple

from echomq._system import system
from echomq.app.app_loader import Address
from echomq.app.jobs.lane_pauses import lane_pauses
from echomq.identity.errors import EchoMQError
from echomq.protocol.errors import PROCESS_DIED
from echomq.protocol.replies import Claimed
from echomq.runtime.outcomes import Bury, Done, Lapsed, Later, Mismatched, Outcome, Released, Retry, Waiting
from echomq.worker.child_processes.process_link import (
    Frames,
    ProcessLink,
    encode_frame,
    exit_text,
    start,
    tree_of,
)

log: Final = logging.getLogger("echomq.worker")

CANCEL_S: Final = 0.5
"""How long to wait for a cancelled job to end before killing its process.

This is shorter than the time that a stopping worker waits for a cancelled job.
"""

_LAST_MESSAGE_S: Final = 0.2

_KINDS: Final[dict[str, Any]] = {
    kind.__name__: kind for kind in (Done, Retry, Later, Waiting, Bury, Mismatched, Released, Lapsed)
}

JobProcessMain = Callable[[Address, int, ProcessLink], int]
"""A job process's main function. Takes the app's address, the fd of the cancel link, and the main link."""


@dataclass(frozen=True, slots=True)
class Outcomes(Outcome):
    """A job process's reply for a batch: the outcome of each job, in order."""

    each: list[Outcome]


class JobProcessDiedError(EchoMQError):
    """A job process exited before its job finished."""


class JobProcessUnavailableError(EchoMQError):
    """A job process could not be started, or could not load the app."""


def ignore_extension(_: int) -> None:
    pass


class _Inbox(asyncio.Protocol):
    """The messages from a job process. They are kept until they are read, so a cancelled reader loses none.

    The report of a lost lifespan resolves `lifespan_lost` instead, because nothing reads while the process is idle.
    """

    def __init__(self, lifespan_lost: asyncio.Future[str]) -> None:
        self._lifespan_lost = lifespan_lost
        self._messages = deque[list[Any]]()
        self._frames = Frames()
        self._changed = asyncio.Event()
        self._closed = False

    def data_received(self, data: bytes) -> None:
        self._frames.feed(data)
        while (message := self._frames.next()) is not None:
            if message[0] == "lifespan lost":
                self._lifespan_lost.set_result(message[1])
            else:
                self._messages.append(message)
        self._changed.set()

    def connection_lost(self, exc: Exception | None) -> None:  # noqa: ARG002  (asyncio names it)
        self._closed = True
        self._changed.set()

    async def next(self) -> list[Any] | None:
        """Wait for a message. Return None if no more will come."""
        while not (self._messages or self._closed):
            self._changed.clear()
            await self._changed.wait()
        return self._messages.popleft() if self._messages else None


class JobProcess:
    """A handle on one job process, whose subprocesses end with it. Use it only on the loop that created it."""

    def __init__(
        self,
        main: JobProcessMain,
        address: Address,
        folder: Path | None,
        imports: tuple[str, ...] = (),
        *,
        last_folders: Sequence[Path] = (),
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self.jobs = 0
        self.rss = 0
        self.job: str | None = None
        """The id of the job that the process is running."""
        self.loaded: set[str | None] = set()
        """The names of the jobs whose worker-scoped dependencies this process has built.

        It also contains None, which represents jobs without such dependencies, once the process has imported the app.
        """
        self.has_dependencies = False
        """Whether the process has started to build any worker-scoped dependencies."""
        self._runs = 0
        self.is_killed = False
        self.exited: asyncio.Future[int] = self._loop.create_future()
        self.lifespan_lost: asyncio.Future[str] = self._loop.create_future()
        """Resolved with a description if the process's lifespan is lost. The process must then be replaced."""
        try:
            with ExitStack() as on_error:
                ours, theirs = system.socket_pair()
                on_error.enter_context(ours)
                with theirs:
                    fd, label = theirs.fileno(), f"echomq job {address.target}"
                    process, self._socket = start(
                        partial(main, address),
                        label,
                        system.KILL,
                        folder,
                        (fd,),
                        imports=imports,
                        last_folders=last_folders,
                    )
                on_error.enter_context(self._socket)
                self._tree = tree_of(process)
                on_error.pop_all()
        except OSError as error:
            raise JobProcessUnavailableError(f"no process can be started: {error}") from error
        self._cancels = ProcessLink(ours)
        self._process = process
        threading.Thread(target=self._wait, name="echomq job process", daemon=True).start()
        self._inbox = _Inbox(self.lifespan_lost)
        self._transport: asyncio.Transport | None = None

    async def ready(self, needs_of: str | None = None) -> None:
        """Wait until the app is imported, and the worker-scoped dependencies of the job `needs_of` are built.

        Raises `JobProcessUnavailableError` if that fails.
        """
        if self._transport is None:
            self._socket.setblocking(False)
            self._transport, _ = await self._loop.connect_accepted_socket(lambda: self._inbox, self._socket)
            await self._until_ready("imported the app")
            self.loaded.add(None)
        if needs_of not in self.loaded:
            self.has_dependencies = True
            self._send("provide", needs_of)
            await self._until_ready("built the job's dependencies")
            self.loaded.add(needs_of)

    async def _until_ready(self, doing: str) -> None:
        try:
            kind, *rest = await self._frame()
        except JobProcessDiedError as error:
            raise JobProcessUnavailableError(f"a job process ended while it {doing}: {error}") from error
        if kind != "ready":
            raise JobProcessUnavailableError(f"a job process cannot begin: {' '.join(map(str, rest))}")

    async def run(self, queue: str, claimed: Claimed | list[Claimed], on_extend: Callable[[int], None]) -> Outcome:
        """Run a job or a batch, passing timeout extensions to `on_extend`.

        Raises `JobProcessDiedError` if the process dies.
        """
        self._runs += 1
        if isinstance(claimed, list):
            self.jobs += len(claimed)
            self.job = f"{claimed[0].id} and the rest of its batch"
            self._send("run batch", queue, [astuple(job) for job in claimed])
        else:
            self.jobs += 1
            self.job = claimed.id
            self._send("run", queue, astuple(claimed))
        outcome = await self.outcome(on_extend)
        self.jobs -= sum(
            type(each) is Mismatched for each in (outcome.each if type(outcome) is Outcomes else [outcome])
        )
        return outcome

    def interrupt(self, reason: str, *, is_timeout: bool = False) -> None:
        """Tell the process that its job is cancelled, or has timed out."""
        self._cancels.send(reason, self._runs, *([True] if is_timeout else []))

    async def cancel(self, limit_s: float = CANCEL_S) -> Outcome | None:
        """Cancel the job, and return its outcome if that arrives within `limit_s`. Otherwise kill the process."""
        if self.job is None:
            return None
        outcome = None
        try:
            self.interrupt("the job is to end")
            with suppress(TimeoutError, JobProcessDiedError):
                async with asyncio.timeout(limit_s):
                    outcome = await self.outcome()
        finally:
            if outcome is None:
                self.kill("its job did not stop when it was cancelled")
        return outcome

    def ask_to_exit(self) -> None:
        """Tell an idle process to run its shutdown hooks and `atexit` functions, and to exit."""
        self._send("end")

    async def end(self, limit_s: float) -> None:
        """Ask an idle process to exit, and kill it after `limit_s` seconds."""
        try:
            self.ask_to_exit()
            await asyncio.wait((self.exited,), timeout=limit_s)
            self.kill(f"its shutdown hooks and atexit functions did not finish within {limit_s:g} s")
        finally:
            self.kill("the worker could not wait for it to exit")

    def kill(self, why: str | None = None) -> None:
        """Kill the process and its subprocesses. `why` is logged; omit it if the job's outcome gives the reason."""
        kills = not self.is_killed and self._tree.kill()
        self.is_killed = True
        if kills and why is not None:
            job = "" if self.job is None else f", which was running {self.job}"
            log.warning("killed job process %d%s: %s", self._process.pid, job, why)
        self._cancels.socket.close()
        if self._transport is not None:
            self._transport.abort()
        else:
            self._socket.close()

    @property
    def alive(self) -> bool:
        return not self.exited.done()

    @property
    def is_usable(self) -> bool:
        return not (self.is_killed or self.exited.done())

    @property
    def takes_jobs(self) -> bool:
        return self.is_usable and not self.lifespan_lost.done()

    async def outcome(self, on_extend: Callable[[int], None] = ignore_extension) -> Outcome:
        """Wait for the outcome of the running job. Raises `JobProcessDiedError` if the process dies."""
        kind, *rest = await self._frame()
        while kind == "more":
            on_extend(*rest)
            kind, *rest = await self._frame()
        if kind != "done":
            self.kill()
            raise JobProcessDiedError(f"{PROCESS_DIED}gave up: {' '.join(map(str, rest))}")
        name, members, self.rss = rest
        self.job = None
        return _decode_outcome(name, members)

    def _send(self, *message: object) -> None:
        assert self._transport is not None
        # Don't write to a closed socket, because uvloop would raise. The next read reports that the socket is closed.
        if not self._transport.is_closing():
            self._transport.write(encode_frame(message))

    async def _frame(self) -> list[Any]:
        """Return the next message. Raises `JobProcessDiedError` if the process is gone."""
        while (message := await self._inbox.next()) is not None:
            if message[0] != "lane paused":
                return message
            lane_pauses.add(*message[1:])
        self.kill()  # the process is useless without its link
        raise JobProcessDiedError(f"{PROCESS_DIED}ended with {exit_text(await asyncio.shield(self.exited))}")

    def _exited(self, code: int) -> None:
        self.exited.set_result(code)
        # The process's last message may still be in transit. Don't wait for EOF: a grandchild may keep the link open.
        self._loop.call_later(_LAST_MESSAGE_S, self._inbox.connection_lost, None)

    def _wait(self) -> None:
        code = self._tree.wait()
        with suppress(RuntimeError):  # the loop is closed, so nothing is waiting
            self._loop.call_soon_threadsafe(self._exited, code)


def encode_outcome(outcome: Outcome) -> tuple[str, dict[str, object]]:
    """Return an outcome's kind and members."""
    name = type(outcome).__name__
    if isinstance(outcome, Outcomes):
        return name, {"each": [encode_outcome(item) for item in outcome.each]}
    return name, {field.name: getattr(outcome, field.name) for field in fields(_KINDS[name])}


def _decode_outcome(name: str, members: dict[str, Any]) -> Outcome:
    if name == Outcomes.__name__:
        return Outcomes([_decode_outcome(*encoded) for encoded in members["each"]])
    outcome: Outcome = _KINDS[name](**members)
    return outcome
