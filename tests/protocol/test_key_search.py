"""A search for the keys of some queues scans as few of the other queues' keys as possible."""

from __future__ import annotations

import pytest

from echomq.protocol.key_search import _any_base


@pytest.mark.parametrize(
    ("queues", "pattern"),
    [
        (["mail"], "emq:{mail}:"),
        (["mail", "maps"], "emq:{ma*}:"),
        (["mail", "mail-slow"], "emq:{mail*}:"),
        (["mail", "maps", "sail"], "emq:{*}:"),
        (["a*b", "a*c"], r"emq:{a\**}:"),
    ],
)
def test_pattern_starts_with_the_common_prefix_of_the_queues(queues: list[str], pattern: str) -> None:
    assert _any_base(queues) == pattern
