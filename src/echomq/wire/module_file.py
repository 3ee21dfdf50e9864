"""Locates the compiled module that gives a server the `EMQ.*` commands (protocol §5).

It is built with the package (`hatch_build.py`). A wheel built without a C compiler does not include it.
"""

from __future__ import annotations

from pathlib import Path

from echomq.protocol.errors import EchoMQError

BUILD_VARIABLE = "ECHOMQ_BUILD_NATIVE"
"""Read only while EchoMQ is installed or built: `1` requires the native module, and `0` skips it.

By default the module is built if there is a C compiler.
"""

_FILE = Path(__file__).parent / "native" / "echomq.so"


class ModuleMissingError(EchoMQError):
    """This installation of EchoMQ has no native module."""


def find_module() -> Path | None:
    """Return the module's absolute path for `--loadmodule`, or None if it was not built."""
    return _FILE.absolute() if _FILE.is_file() else None


def module_path() -> Path:
    """Return the module's absolute path for `--loadmodule`. Raises `ModuleMissingError` if it was not built."""
    found = find_module()
    if found is None:
        raise ModuleMissingError(
            f"native module: {_FILE} is missing, because it was not built when EchoMQ was installed; to build it, or "
            f"to see why that fails, run `{BUILD_VARIABLE}=1 pip install --force-reinstall --no-deps --no-cache-dir "
            ".` in a clone of EchoMQ with a C compiler on PATH (for an editable install: `make native`), or use wire "
            "4, which needs no module"
        )
    return found
