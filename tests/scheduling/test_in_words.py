"""The description of a cron line shows when its runs are not evenly spaced."""

from __future__ import annotations

import pytest

from echomq.scheduling.in_words import line_words


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("0/59 * * * * *", "at seconds 0 and 59 of every minute"),
        ("*/45 * * * *", "at minutes 0 and 45 of every hour"),
        ("30 */13 * * *", "at 00:30 and 13:30 every day"),
        ("*/15 * * * *", "every 15th minute of every hour"),
    ],
)
def test_step_is_described_by_its_values_only_if_its_gaps_are_uneven(line: str, words: str) -> None:
    assert line_words(line) == words
