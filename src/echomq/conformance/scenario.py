"""Defines, registers and selects scenarios."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from difflib import get_close_matches
from importlib import import_module
from typing import TYPE_CHECKING, Final

from echomq.identity.errors import InvalidInputError

if TYPE_CHECKING:
    from echomq.conformance.scenario_queue import ScenarioQueue

FAMILIES: Final = (
    "identity",
    "admission",
    "claims",
    "settling",
    "expired_leases",
    "refusals",
    "locks",
    "time",
    "native",
    "stalled",
    "lanes",
    "lane_counts",
    "lane_rules",
    "flows",
    "flow_deaths",
    "flow_outbox",
    "operator",
    "removal",
    "limits",
    "dedup",
    "options",
    "memos",
    "output",
    "repeat",
    "cron",
    "events",
    "wake_tokens",
    "client_promises",
    "round_trips",
    "audit",
)
"""The modules of `echomq.conformance.scenarios`, in running order."""


@dataclass(frozen=True, slots=True)
class Scenario:
    """One rule of the contract, and the function (`act`) that checks it.

    `strays` marks a scenario that breaks an invariant (protocol §12.1) on purpose, so the invariants are not checked
    after it.
    """

    name: str
    contract: str
    act: Callable[[ScenarioQueue], None]
    strays: bool = False


_registry: dict[str, Scenario] = {}


def scenario(
    name: str, contract: str, *, strays: bool = False
) -> Callable[[Callable[[ScenarioQueue], None]], Callable[[ScenarioQueue], None]]:
    """Return a decorator that registers a scenario. A scenario fails by raising, usually `ContractBrokenError`."""

    def register(act: Callable[[ScenarioQueue], None]) -> Callable[[ScenarioQueue], None]:
        if name in _registry:
            raise InvalidInputError(f"there are two scenarios named {name!r}")
        _registry[name] = Scenario(name, contract, act, strays)
        return act

    return register


def every() -> tuple[Scenario, ...]:
    """Return all scenarios, ordered by module as in `FAMILIES`."""
    for family in FAMILIES:
        import_module(f"echomq.conformance.scenarios.{family}")
    # Sort, so that the order does not depend on which module was imported first.
    return tuple(
        sorted(_registry.values(), key=lambda registered: FAMILIES.index(registered.act.__module__.rpartition(".")[2]))
    )


def choose(names: Sequence[str]) -> tuple[Scenario, ...]:
    """Return the named scenarios in suite order, or all of them if `names` is empty."""
    known = {registered.name: registered for registered in every()}
    for name in names:
        if name not in known:
            close = get_close_matches(name, known, n=3, cutoff=0.4)
            hint = f"nearest: {', '.join(close)}" if close else f"there are {len(known)} scenarios, such as claim"
            raise InvalidInputError(f"no scenario is named {name!r}; {hint}")
    return tuple(registered for registered in known.values() if not names or registered.name in names)
