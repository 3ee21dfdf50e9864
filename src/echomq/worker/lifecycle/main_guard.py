"""Detects a missing `__main__` guard: a module that starts a worker when it is imported.

Every child process of that worker imports the module too, and would start another worker.

The parent process detects the simple case from the source code, before any line runs twice. The child process detects
all other cases.
"""

from __future__ import annotations

import ast
import inspect
import linecache
import sys
from traceback import walk_stack
from types import FrameType

from echomq.app.app_loader import Address
from echomq.app.default_names import script_module
from echomq.identity.errors import InvalidInputError
from echomq.worker.child_processes import process_link


def missing_guard(where: str) -> InvalidInputError:
    """Build the error for a missing `__main__` guard at the source location `where`."""
    return InvalidInputError(
        f"{where} starts a worker whenever it is imported, and the worker's child processes import it: put that line, "
        'and any lines that send jobs, under `if __name__ == "__main__":`'
    )


def line_imported_by_child() -> str | None:
    """If this is a child process that is importing the app, return the module line that it has reached."""
    frames = _stack()
    if not {process_link.main.__code__, Address.load.__code__} <= {frame.f_code for frame in frames}:
        return None
    return next((_where(frame) for frame in frames if frame.f_code.co_name == "<module>"), None)


def unguarded_line(address: Address) -> str | None:
    """Return the module-level line that is starting this worker, if the worker's child processes would run it too.

    That is the case if the line runs unconditionally, in a module that a child imports when it loads `address`.
    """
    imported = (address.target.partition(":")[0], *address.modules)
    frames = _stack()
    for frame in frames:
        if frame.f_code.co_name != "<module>":
            continue
        name, file = frame.f_globals.get("__name__"), frame.f_code.co_filename
        if (script_module(sys.modules.get("__main__")) if name == "__main__" else name) not in imported:
            continue
        if _is_unconditional(file, [caller.f_lineno for caller in frames if caller.f_code.co_filename == file]):
            return _where(frame)
    return None


def _is_unconditional(file: str, lines: list[int]) -> bool:
    source = "".join(linecache.getlines(file))
    if not source or "__main__" in source:
        return False
    try:
        branches = [node for node in ast.walk(ast.parse(source)) if isinstance(node, ast.If | ast.Match)]
    except SyntaxError, ValueError:  # the file has changed since it was loaded
        return False
    return not any(node.lineno <= line <= (node.end_lineno or line) for node in branches for line in lines)


def _stack() -> list[FrameType]:
    return [frame for frame, _ in walk_stack(inspect.currentframe())]


def _where(frame: FrameType) -> str:
    return f"{frame.f_code.co_filename} (line {frame.f_lineno})"
