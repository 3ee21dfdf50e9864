"""Frees runs of the suite from the machine's speed: its limits of a few seconds may pass on a busy machine."""

from __future__ import annotations

import subprocess
import sys

import pytest

from support.subprocesses import python

WAITS = ("scenario_queue.WAIT_S", "scenarios.client_promises.WAIT_S", "scenarios.events.WAIT_S")
_LIMITS = (
    *WAITS,
    "scenario_queue.PLAN_S",
    "server_under_test.CALL_TIMEOUT_S",
    "suite.SCENARIO_S",
    "time_limit.GRACE_S",
)
_LONGER_THAN_A_TEST_S = 1_000

_LIFTED = f"""
from importlib import import_module
for limit in {_LIMITS}:
    module, name = limit.rsplit(".", 1)
    setattr(import_module("echomq.conformance." + module), name, {_LONGER_THAN_A_TEST_S})
"""

_UNFINISHED = """
import dataclasses, time
from echomq import conformance

def write_until_stopped(scene):
    while True:
        scene.raw("SET", scene.key("de:k"), "1")
        time.sleep(0.01)

*others, last = conformance.every()
conformance.choose = lambda _: [*others, dataclasses.replace(last, act=write_until_stopped)]
"""

_MAIN = """
import runpy
runpy.run_module("echomq.cli", run_name="__main__")
"""


def lift_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    """Lift the limits in this process."""
    for limit in _LIMITS:
        monkeypatch.setattr(f"echomq.conformance.{limit}", _LONGER_THAN_A_TEST_S)


def patient_cli(*args: str, **environment: str) -> subprocess.CompletedProcess[str]:
    """Run the `echomq` command to completion, with the limits lifted."""
    return python("-c", _LIFTED + _MAIN, *args, **environment)


def unfinished_run(*args: str, prelude: str = "") -> list[str]:
    """Return the command line of a run that stays in its last scenario, for a test to interrupt."""
    return [sys.executable, "-c", prelude + _UNFINISHED + _MAIN, "conformance", *args]
