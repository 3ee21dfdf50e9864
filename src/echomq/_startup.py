"""Pauses the garbage collector while one of EchoMQ's own processes imports its modules.

Imports create many objects and almost no garbage, so collections during them only cost time. The pause must end before
any of the user's code is imported.
"""

from __future__ import annotations

import gc

_is_paused = False


def pause_collector() -> None:
    """Stop automatic collections until `resume_collector`."""
    global _is_paused
    if gc.isenabled():
        _is_paused = True
        gc.disable()


def resume_collector() -> None:
    """Resume collections if they are paused. Later collections skip the objects that exist now."""
    global _is_paused
    if _is_paused:
        _is_paused = False
        gc.freeze()
        gc.enable()
