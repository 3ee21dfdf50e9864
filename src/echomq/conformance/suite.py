"""Runs scenarios one after another, each on its own queue, and reports their results."""

from __future__ import annotations

import time
from collections.abc import Callable, Generator, Iterable
from dataclasses import dataclass
from enum import Enum

from echomq.conformance import invariants, preconditions
from echomq.conformance.errors import ContractBrokenError, NotSupportedError
from echomq.conformance.permissions import skip_if_denied
from echomq.conformance.scenario import Scenario
from echomq.conformance.scenario_queue import ScenarioQueue
from echomq.conformance.server_under_test import ServerUnderTest
from echomq.conformance.time_limit import SCENARIO_S
from echomq.protocol.errors import EchoMQError, WireError


class ScenarioStatus(Enum):
    """How a scenario ended."""

    OK = "ok"
    FAIL = "FAIL"
    SKIP = "skip"


@dataclass(frozen=True, slots=True)
class ScenarioResult:
    """The result of one scenario. `seen` says what went wrong, or why it was skipped."""

    name: str
    contract: str
    status: ScenarioStatus
    seen: str
    seconds: float


def run(bench: ServerUnderTest, scenarios: Iterable[Scenario]) -> Generator[ScenarioResult]:
    """Run the scenarios and yield each result. The run's keys are deleted at the end, whatever happens.

    A scenario fails if it takes longer than `SCENARIO_S` or if its keys cannot be deleted. If the final cleanup fails,
    one more result named `cleaning` is yielded. Raises the errors of `preconditions.check` before the first scenario,
    and `WireError` if the server stops answering.
    """
    began, failed = time.perf_counter(), ""
    try:
        preconditions.check(ScenarioQueue(bench, f"{bench.prefix}-trial"))
        for scenario in scenarios:
            yield _run_scenario(bench, scenario)
            began = time.perf_counter()
    finally:
        failed = _cleanup_error(bench, lambda: bench.delete(bench.scan("emq:{" + bench.prefix)))
    if failed:
        contract = "A run deletes every key that it wrote."
        yield ScenarioResult("cleaning", contract, ScenarioStatus.FAIL, failed, time.perf_counter() - began)


def _cleanup_error(target: ServerUnderTest, clean: Callable[[], None]) -> str:
    """Run `clean` and return why it failed. Return "" if it worked or the server no longer answers."""
    if not target.alive():
        return ""
    try:
        clean()
    except EchoMQError as error:
        return f"could not delete the test keys: {error}"
    return ""


def _run_scenario(target: ServerUnderTest, scenario: Scenario) -> ScenarioResult:
    scene = ScenarioQueue(target, f"{target.prefix}-{scenario.name}")
    status, seen = ScenarioStatus.OK, ""
    began = time.perf_counter()

    def act() -> None:
        scenario.act(scene)
        if not scenario.strays:
            found = [breach for queue in scene.with_neighbours() for breach in invariants.breaches_in_queue(queue)]
            if found:
                raise ContractBrokenError("the scenario left inconsistent data: " + "; ".join(found[:3]))

    try:
        with skip_if_denied():
            target.run_with_time_limit(SCENARIO_S, act)
    except ContractBrokenError as breach:
        status, seen = ScenarioStatus.FAIL, str(breach)
    except NotSupportedError as reason:
        status, seen = ScenarioStatus.SKIP, str(reason)
    except EchoMQError as error:
        if isinstance(error, WireError) and not target.alive():
            raise
        status, seen = ScenarioStatus.FAIL, f"{type(error).__name__}: {error}"
    except Exception as error:  # noqa: BLE001  (a broken server's reply can raise anything)
        status, seen = ScenarioStatus.FAIL, f"could not parse the server's reply: {type(error).__name__}: {error}"
    finally:
        cleanup_error = _cleanup_error(target, scene.clear)
    if cleanup_error:
        status, seen = ScenarioStatus.FAIL, "; ".join(filter(None, (seen, cleanup_error)))
    return ScenarioResult(scenario.name, scenario.contract, status, " ".join(seen.split()), time.perf_counter() - began)
