"""Python's own traceback text, with each distinct stack formatted only once.

To format a stack, Python reads and parses the source of every frame, which often takes longer than the job that failed.
For the bounded text that a job stores, see runtime/error_text.py.
"""

from __future__ import annotations

import sys
from traceback import StackSummary, TracebackException, extract_tb
from types import CodeType, TracebackType
from typing import Final, cast

_MAX_FRAMES: Final = 5_000
"""The most frames in all cached stacks together. They take about 3 MB."""


class _FormattedStack(StackSummary):
    """A stack and its text. It refers to code objects, but to no frame or local variable."""

    def __init__(self, trace: TracebackType | None, codes: list[CodeType]) -> None:
        super().__init__(extract_tb(trace))
        self.codes = codes
        """Keeps the code objects alive, so that their ids in the cache's key are not reused."""
        self._pieces = super().format()

    def format(self, **_: object) -> list[str]:
        """Return the text of each frame."""
        return self._pieces.copy()


# The cache has no lock, which a fork could leave held. At worst, two threads format the same stack.
_stacks: Final[dict[tuple[int | None, ...], _FormattedStack]] = {}


def stack_of(trace: TracebackType | None) -> StackSummary:
    """Like `traceback.extract_tb`, but the result is shared, and its `format` costs almost nothing."""
    codes: list[CodeType] = []
    places: list[int] = []
    entry = trace
    while entry is not None:
        codes.append(code := entry.tb_frame.f_code)
        # Use the id, because code objects from different files can be equal.
        places += id(code), entry.tb_lasti, entry.tb_lineno
        entry = entry.tb_next
    key = (getattr(sys, "tracebacklimit", None), *places)
    if (stack := _stacks.get(key)) is None:
        stack = _FormattedStack(trace, codes)
        if len(codes) <= _MAX_FRAMES:
            if len(codes) + sum(len(cached.codes) for cached in _stacks.copy().values()) > _MAX_FRAMES:
                _stacks.clear()
            _stacks[key] = stack
    return stack


def exceptions_in(error: BaseException, trace: TracebackType | None) -> list[tuple[TracebackException, BaseException]]:
    """Return an error and then its causes, contexts and sub-exceptions, each with its `TracebackException`."""
    # `limit=0` leaves all stacks empty, and they are then filled from the cache.
    pairs = [(TracebackException(type(error), error, trace, limit=0, compact=True), error)]
    for described, raised in pairs:  # the list grows while it is read
        described.stack = stack_of(trace if described is pairs[0][0] else raised.__traceback__)
        if described.__cause__ is not None and raised.__cause__ is not None:
            pairs.append((described.__cause__, raised.__cause__))
        if described.__context__ is not None and raised.__context__ is not None:
            pairs.append((described.__context__, raised.__context__))
        if described.exceptions:
            group = cast("BaseExceptionGroup[BaseException]", raised)
            pairs += zip(described.exceptions, group.exceptions, strict=True)
    return pairs


def traceback_text(error: BaseException, trace: TracebackType | None) -> str:
    """Return the same text as `traceback.format_exception`."""
    whole, _ = exceptions_in(error, trace)[0]
    return "".join(whole.format())
