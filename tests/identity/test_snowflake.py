"""A snowflake is 41 bits of milliseconds, 10 of node and 12 of sequence (protocol §1)."""

from __future__ import annotations

from datetime import UTC, datetime

from hypothesis import given
from hypothesis import strategies as st

from echomq.identity.snowflake import EPOCH_MS, Snowflake, unpack


def test_the_epoch_is_the_start_of_2024() -> None:
    assert datetime(2024, 1, 1, tzinfo=UTC).timestamp() * 1000 == EPOCH_MS


def test_largest_snowflake_has_all_fields_at_maximum_in_2093() -> None:
    last = unpack(2**63 - 1)
    assert last == Snowflake(EPOCH_MS + 2**41 - 1, 1023, 4095)
    assert datetime.fromtimestamp(last.unix_ms / 1000, UTC).year == 2093


@given(st.integers(0, 2**41 - 1), st.integers(0, 1023), st.integers(0, 4095))
def test_unpack_follows_the_protocol_bit_layout(elapsed_ms: int, node: int, sequence: int) -> None:
    assert unpack(elapsed_ms << 22 | node << 12 | sequence) == Snowflake(EPOCH_MS + elapsed_ms, node, sequence)
