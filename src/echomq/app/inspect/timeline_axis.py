"""Positions the spans of a timeline. Long waits are shortened, so that a three-day wait can't hide a short run."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from datetime import datetime, timedelta
from itertools import accumulate, pairwise
from typing import Final

from echomq.app.inspect.timeline import SpanInfo

_SHORTEST_FOLD: Final = timedelta(milliseconds=250)


class Axis:
    """The time axis of a timeline. An idle period is drawn no longer than a third of the total run time."""

    def __init__(self, spans: Sequence[SpanInfo]) -> None:
        times = sorted({at for span in spans for at in (span.start or span.end, span.end)})
        running = dict.fromkeys(times, 0)
        for span in spans:
            if span.start and span.kind in ("run", "step"):
                running[span.start] += 1
                running[span.end] -= 1
        stretches = list(zip(pairwise(times), accumulate(running.values()), strict=False))
        longest = max(sum((end - start for (start, end), runs in stretches if runs), timedelta()) / 3, _SHORTEST_FOLD)
        lengths = [end - start if runs else min(end - start, longest) for (start, end), runs in stretches]
        whole = sum(lengths, timedelta())
        places = accumulate(lengths, initial=timedelta())
        self._places = {at: place / whole if whole else 0.0 for at, place in zip(times, places, strict=False)}
        shortened = [start for (start, end), runs in stretches if not runs and end - start > longest]
        self.folds = shortened if len(stretches) > 1 else []
        """The start times of the idle periods that are drawn shorter than their real length."""
        self.length = times[-1] - times[0] if times else timedelta()

    def place(self, at: datetime) -> float:
        """Return where the start or the end of a span is, from 0 to 1."""
        return self._places[at]

    def is_folded(self, span: SpanInfo) -> bool:
        """Whether a span is drawn shorter than its real length."""
        return bisect_left(self.folds, span.start or span.end) < bisect_left(self.folds, span.end)
