"""Short programs that use the public API. Each states what a user may expect, whichever command fails."""

from __future__ import annotations

import importlib
import pkgutil
import time
from collections.abc import Callable

from echomq import current_job
from support.faults.world import World

_scenarios: dict[str, Callable[[World], None]] = {}


def scenario(program: Callable[[World], None]) -> None:
    """Register a scenario under its function's name."""
    _register(program.__name__, program)


def variants(**arguments: object) -> Callable[[Callable[..., None]], None]:
    """Register a scenario under each keyword. The function gets that keyword's value as its second argument."""

    def decorate(program: Callable[..., None]) -> None:
        for name, argument in arguments.items():
            _register(name, program, argument)

    return decorate


def _register(name: str, program: Callable[..., None], *arguments: object) -> None:
    def run(world: World) -> None:
        _define_common_jobs(world)
        program(world, *arguments)

    assert name not in _scenarios, f"two scenarios are named {name}"
    _scenarios[name] = run


def _define_common_jobs(world: World) -> None:
    def say(tag: str, before: object = None, seconds: float = 0.01) -> str:
        world.record(tag)
        time.sleep(seconds)
        return tag if before is None else f"{tag}({before})"

    world.job("a", name="say")(say)
    world.job("b", name="say_in_b")(say)

    @world.job(backoff=0.5)
    async def flaky(tag: str, failures: int) -> str:
        world.record(f"{tag}{current_job().attempt}")
        if current_job().attempt <= failures:
            raise ValueError(tag)
        return tag


def load_scenarios() -> dict[str, Callable[[World], None]]:
    for module in pkgutil.iter_modules(__path__):
        importlib.import_module(f"{__name__}.{module.name}")
    return _scenarios
