"""Removes the differences between runs that don't come from time: random numbers, process ids and addresses."""

from __future__ import annotations

import asyncio
import gc
import os
import random
import socket
from collections.abc import Iterable
from types import ModuleType

from support.faults.simulation import scheduler

_entropy = random.Random(0)
_serial_numbers: dict[int, tuple[int, object]] = {}


def _serial_number(instance: object) -> int:
    # The table keeps the instance alive, so that no other instance gets its address.
    return _serial_numbers.setdefault(id(instance), (len(_serial_numbers), instance))[0]


class _Task(asyncio.Task):
    __hash__ = _serial_number


class _Future(asyncio.Future):
    __hash__ = _serial_number


class _Loop(asyncio.SelectorEventLoop):
    def __init__(self) -> None:
        super().__init__()
        self.set_task_factory(lambda loop, coroutine, **options: _Task(coroutine, loop=loop, **options))

    def create_future(self) -> _Future:
        return _Future(loop=self)


def install() -> None:
    gc.disable()  # a collection would run finalizers at a point that depends on earlier runs
    os.urandom = _entropy.randbytes
    for method in ("random", "getrandbits", "randbytes"):
        setattr(random.SystemRandom, method, staticmethod(getattr(_entropy, method)))
    os.getpid = lambda: 100
    socket.gethostname = lambda: scheduler.current_process().name
    asyncio.new_event_loop = asyncio.events.new_event_loop = _Loop


def fix_set_order(modules: Iterable[ModuleType]) -> None:
    """Hash the instances of these modules' classes by serial number instead of by address."""
    for module in modules:
        for value in vars(module).values():
            if isinstance(value, type) and value.__module__ == module.__name__ and value.__hash__ is object.__hash__:
                value.__hash__ = _serial_number


def seed(number: int) -> None:
    random.seed(number)
    _entropy.seed(number)
