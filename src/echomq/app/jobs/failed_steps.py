"""Tells from an exception which steps it came out of.

Its traceback says so. Keeping each step's exception instead would keep the frames of all that the job has caught.
"""

from __future__ import annotations

from contextlib import suppress
from itertools import islice
from traceback import walk_tb
from typing import Final

_STEPS_MODULE: Final = "echomq.app.jobs.resumable"
_MOST_ERRORS: Final = 100


def steps_of(error: BaseException) -> list[str]:
    """Return the entries of the steps that an error has passed through, innermost first; then those of its causes."""
    errors: list[BaseException] = [error]
    found: list[str] = []
    with suppress(BaseException):  # inspecting a user's exception may raise anything
        for each in islice(errors, _MOST_ERRORS):
            frames = [
                frame for frame, _ in walk_tb(each.__traceback__) if frame.f_globals.get("__name__") == _STEPS_MODULE
            ]
            found += (frame.f_locals.get("entry", "") for frame in reversed(frames))
            errors += filter(None, (*getattr(each, "exceptions", ()), each.__cause__ or each.__context__))
    return found
