"""Runs work that may hang, such as a DNS lookup, in threads of its own.

An executor won't do: the app may keep all of its threads busy, and Python waits for them before it exits.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from typing import TypeVar

from echomq.wire.gevent_patches import connections_need_their_thread

T = TypeVar("T")


def start_thread(work: Callable[[], None], name: str, *, uses_connector: bool = False) -> threading.Thread | None:
    """Run `work` in a thread, or directly if the interpreter is shutting down and cannot start one.

    `uses_connector` says that `work` uses the caller's blocking connector. It then also runs directly if gevent has
    tied that connector to the caller's thread.
    """
    must_stay = uses_connector and connections_need_their_thread()
    if not must_stay:
        with suppress(RuntimeError):  # the interpreter is shutting down
            thread = threading.Thread(target=work, name=name, daemon=True)
            thread.start()
            return thread
    work()
    return None


def start_call(function: Callable[[], T], *, uses_connector: bool = False) -> Future[T]:
    """Call `function` as `start_thread` does, and return the future of its result. The call cannot be cancelled."""
    future: Future[T] = Future()
    future.set_running_or_notify_cancel()

    def call() -> None:
        try:
            future.set_result(function())
        except BaseException as error:  # noqa: BLE001  (it goes to the caller)
            future.set_exception(error)

    start_thread(call, "echomq-call", uses_connector=uses_connector)
    return future
