"""Base62 keeps the vectors of protocol §1 and sorts as the numbers do."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from echomq.identity import base62
from echomq.identity.errors import IdError

NUMBERS = st.integers(0, 2**63 - 1)

VECTORS = [
    (0, "00000000000"),
    (61, "0000000000z"),
    (62, "00000000010"),
    (2**63 - 1, "AzL8n0Y58m7"),
]


@pytest.mark.parametrize(("number", "text"), VECTORS)
def test_encode_and_decode_match_the_protocol_test_vectors(number: int, text: str) -> None:
    assert base62.encode(number) == text
    assert base62.decode(text) == number


@given(NUMBERS)
def test_decoding_undoes_encoding(number: int) -> None:
    assert base62.decode(base62.encode(number)) == number


@given(NUMBERS, NUMBERS)
def test_encoded_strings_sort_in_numeric_order(a: int, b: int) -> None:
    assert (base62.encode(a).encode() < base62.encode(b).encode()) == (a < b)


@pytest.mark.parametrize("number", [-1, 2**63, 2**64])
def test_out_of_range_number_raises_id_error_with_the_value(number: int) -> None:
    with pytest.raises(IdError, match=str(number)):
        base62.encode(number)


@pytest.mark.parametrize("number", [True, 1.0, "1", None])
def test_encode_rejects_non_integers(number: object) -> None:
    with pytest.raises(IdError, match="must be an int"):
        base62.encode(number)  # type: ignore[arg-type]
