"""Skips the tests that need something which this machine lacks: Linux, a kind of server, or a C compiler."""

from __future__ import annotations

import os
import shlex
import shutil
import sys
from pathlib import Path

import pytest

from echomq.wire.module_file import find_module, module_path
from support.servers import Kind, available


def require_linux(feature: str) -> None:
    """Skip the running test unless on Linux. `feature` names the Linux feature that the test needs."""
    if sys.platform != "linux":
        pytest.skip(f"needs Linux, for {feature}")


def each_server() -> list[object]:
    """Return the parameters that repeat a test on each available kind of server. CI runs only the bundled one's."""
    return [pytest.param(kind, marks=() if kind is Kind.VALKEY else pytest.mark.release) for kind in available()]


def find_compiler() -> list[str] | None:
    """Return the command of the C compiler that `native/build` uses, or None if it is not installed."""
    command = shlex.split(os.environ.get("CC") or "cc")
    return command if shutil.which(command[0]) else None


def require_compiler() -> list[str]:
    """Return the C compiler's command. Without a compiler, skip the running test, or fail it under CI."""
    if command := find_compiler():
        return command
    if os.environ.get("CI"):
        pytest.fail("needs a C compiler, which CI must have", pytrace=False)
    pytest.skip("needs a C compiler")


def require_module() -> Path:
    """Return the native module's path. A missing module skips the running test only if no compiler could build it."""
    if find_module() is None:
        require_compiler()
    return module_path()
