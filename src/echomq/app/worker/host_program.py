"""What `Worker.run` must know about the program that calls it, and what it must leave as it was."""

from __future__ import annotations

import asyncio
import signal
import sys
import threading
from collections.abc import Generator
from contextlib import contextmanager

from echomq.app.client.blocking_wait import threads_are_greenlets
from echomq.app.execution.lifespan import CLEANUP_TIMEOUT_S
from echomq.identity.errors import InvalidInputError


def check_can_run_loop() -> None:
    """Raise if a worker cannot run its own event loop here."""
    if threads_are_greenlets():
        raise InvalidInputError(
            "a worker needs real threads, and gevent has patched them: call monkey.patch_all() in your web server's "
            "entry point, not in a module that the jobs import, and run `echomq worker` as a separate process"
        )
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return
    raise RuntimeError(
        "run() cannot be used where an event loop is running, as in a notebook: write "
        "`await Worker(mq, burst=True).serve()` to run the jobs that wait, `await Worker(mq).serve()` to serve until "
        "stopped, or `task = asyncio.create_task(Worker(mq).serve())` to serve in the background"
    )


def is_main_program() -> bool:
    """Return whether this is the main thread, and no interactive prompt waits for it."""
    return threading.current_thread() is threading.main_thread() and not (hasattr(sys, "ps1") or sys.flags.interactive)


@contextmanager
def keeping_signal_handlers() -> Generator[None, None, None]:
    """Put the program's own handlers back afterwards."""
    before = {number: signal.getsignal(number) for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)}
    try:
        yield
    finally:
        if threading.current_thread() is threading.main_thread():
            for number, handler in before.items():
                if handler is not None:
                    signal.signal(number, handler)


def close_without_waiting(loop: asyncio.AbstractEventLoop) -> None:
    """Close a loop whose tasks or threads may never end."""
    tasks = asyncio.all_tasks(loop)
    for task in tasks:
        task.cancel()
    if tasks:
        loop.run_until_complete(asyncio.wait(tasks, timeout=CLEANUP_TIMEOUT_S))
    loop.run_until_complete(asyncio.wait([loop.create_task(loop.shutdown_asyncgens())], timeout=CLEANUP_TIMEOUT_S))
    loop.close()
