"""`--preload`: imports the app once, and makes this process's workers and job processes forks that share its memory."""

from __future__ import annotations

import atexit
import gc
import io
import re
import sys
import threading
import time
from collections.abc import Container, Generator, Iterator
from contextlib import contextmanager, suppress
from importlib import import_module
from pathlib import Path
from typing import Final
from weakref import WeakSet

from echomq._system import system
from echomq.app.app import App
from echomq.app.app_loader import Address
from echomq.helpers import forks
from echomq.helpers.text import cut
from echomq.identity.errors import EchoMQError, InvalidInputError
from echomq.worker.child_processes import process_link
from echomq.worker.execution import django_connections
from echomq.worker.lifecycle import own_process
from echomq.worker.lifecycle.own_process import log

_HARMLESS_THREADS: Final = re.compile(
    r"echomq[ -](?!\(native)|Otel|sentry|raven-sentry|Thread-\d+ \(_flush_loop\)|jemalloc_bg_thd|polars-ooc"
)
"""Matches the names of threads that start again in a fork, or that a fork does not need. `_flush_loop` is Sentry's."""
_PF_EXITING: Final = 0x4
"""The kernel's flag for a thread that is exiting, in the ninth field of its `stat` file."""
_BUFFERED_FILES: Final = (io.TextIOWrapper, io.BufferedWriter, io.BufferedRandom)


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
    from echomq.worker.child_processes.template_process import fork_template

    files = WeakSet[io.IOBase]()
    # Python doesn't close a fork's files at its exit, because the stack that it has inherited keeps them alive.
    atexit.register(_flush_files, files)  # before the app's functions, so that it runs after them
    mq = address.load()
    with suppress(ImportError):
        import_module("uvloop")  # otherwise each child would import it for itself
    django_connections.close_before_fork()
    forks.close_before_preload()
    gc.unfreeze()  # the app may have frozen its objects
    _flush_files(files)  # otherwise every child would write the buffered text again
    gc.freeze()  # otherwise a child's first full collection would write to the shared pages, and so copy them
    try:
        template = fork_template(process_link.run_forked)
    except OSError as error:
        raise EchoMQError(f"could not start the template process for --preload: {error}") from error
    process_link.use_template(template)
    _warn_of_connections(template.dropped_connections())
    _warn_of_threads()  # after the fork, because libraries such as OpenBLAS end their threads at a fork
    atexit.register(gc.unfreeze)  # frozen objects are not finalized, so the app's open files would not be closed
    try:
        yield mq
    finally:
        process_link.end_template()
        if supervises:
            own_process.call_after(0, _limit_exit)


def _flush_files(known: WeakSet[io.IOBase]) -> None:
    """Flush every open file. `known` remembers them, because a search of the frozen objects would copy them."""
    known.update(each for each in gc.get_objects() if issubclass(type(each), _BUFFERED_FILES))
    for file in (sys.stdout, sys.stderr, *known):
        with suppress(Exception):  # the app may have closed it, or replaced a stream
            file.flush()


def _limit_exit() -> None:
    threading.main_thread().join()  # returns when the program starts to exit, which may be long after the command
    time.sleep(own_process.MARGIN_S)
    log.error("the supervisor is exiting without waiting any longer for the app's threads or atexit functions")
    own_process.end_process(1)


def _warn_of_connections(addresses: str) -> None:
    if addresses:
        log.warning(
            "with --preload, forked processes cannot use the connections that the app's import has left open: %s. "
            "Close them at the end of the import, as with SQLAlchemy's engine.dispose(), or open them in a startup "
            "hook. An HTTP client needs no change, because it reconnects",
            cut(addresses, 500),
        )


def _warn_of_threads() -> None:
    threads = threading.enumerate()
    names = [thread.name for thread in threads if thread is not threading.current_thread()]
    python_ids = {str(thread.native_id) for thread in threads}
    names += (f"{name} (native)" for name in _native_threads(python_ids))
    if names := [name for name in dict.fromkeys(names) if not _HARMLESS_THREADS.match(name)]:
        log.warning(
            "with --preload, forked processes lack the threads that the app's import has started: %s. If the import "
            "has computed something with Polars or OpenMP (as in PyTorch, scikit-learn or LightGBM), jobs that use "
            "that library will hang. Load data and models in a worker-scoped dependency, and start threads in a "
            "startup hook",
            cut(", ".join(names), 500),
        )


def _native_threads(python_ids: Container[str]) -> Iterator[str]:
    """Yield the names of this process's threads, except for Python's and those that are exiting."""
    for path in Path("/proc/self/task").iterdir():
        with suppress(OSError):  # the thread has ended
            name, _, fields = (path / "stat").read_text(errors="replace").partition("(")[2].rpartition(")")
            if path.name not in python_ids and not int(fields.split()[6]) & _PF_EXITING:
                yield name
