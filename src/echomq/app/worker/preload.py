"""`--preload`: imports the app once, and makes this process's workers and job processes forks that share its memory."""

from __future__ import annotations

import atexit
import gc
import sys
import threading
import time
from collections.abc import Generator
from contextlib import contextmanager, suppress
from importlib import import_module

from echomq._system import system
from echomq.app.app import App
from echomq.app.execution import django_connections
from echomq.app.processes import process_link
from echomq.app.processes.app_loader import Address
from echomq.app.worker import own_process
from echomq.app.worker.own_process import log
from echomq.identity import forks
from echomq.identity.errors import EchoMQError, InvalidInputError
from echomq.identity.text import cut


@contextmanager
def preloaded(address: Address, *, supervises: bool = False) -> Generator[App]:
    """Import and yield the app. Within the block, child processes are forks of a template that has imported it too.

    If this process `supervises` workers, the app's threads and `atexit` functions can delay its exit only briefly.
    """
    if not system.CAN_PRELOAD:
        raise InvalidInputError(
            f"--preload needs Linux, where forking is safe, but this system is {system.NAME}: remove the flag"
        )
    # Imported late, because the module needs Unix.
    from echomq.app.processes.template_process import fork_template

    mq = address.load()
    with suppress(ImportError):
        import_module("uvloop")  # otherwise each child would import it for itself
    django_connections.close_before_fork()
    forks.close_before_preload()
    _warn_of_threads()
    for stream in (sys.stdout, sys.stderr):
        with suppress(Exception):  # the app may have closed or replaced the stream
            stream.flush()  # otherwise every child would write the buffered text again
    gc.freeze()  # otherwise a child's first full collection would write to the shared pages, and so copy them
    try:
        process_link.use_template(fork_template(process_link.run_forked))
    except OSError as error:
        raise EchoMQError(f"could not start the template process for --preload: {error}") from error
    atexit.register(gc.unfreeze)  # frozen objects are not finalized, so the app's open files would not be flushed
    try:
        yield mq
    finally:
        process_link.end_template()
        if supervises:
            own_process.call_after(0, _limit_exit)


def _limit_exit() -> None:
    threading.main_thread().join()  # returns when the program starts to exit, which may be long after the command
    time.sleep(own_process.MARGIN_S)
    log.error("the supervisor is exiting without waiting any longer for the app's threads or atexit functions")
    own_process.end_process(1)


def _warn_of_threads() -> None:
    others = (thread.name for thread in threading.enumerate() if thread is not threading.current_thread())
    # EchoMQ starts its own threads again in each child.
    if names := [name for name in others if not name.startswith(("echomq ", "echomq-"))]:
        log.warning(
            "with --preload, forked processes lack the threads that the app's import has started: %s. Start them in a "
            "startup hook, unless their library restarts them after a fork, as Sentry and OpenTelemetry do",
            cut(", ".join(names), 500),
        )
