"""Branded ids: the vectors of protocol §1, the order theorem, and what is refused."""

from __future__ import annotations

import string

import pytest
from hypothesis import given
from hypothesis import strategies as st

from echomq.identity import BrandedId, id_format, snowflake
from echomq.identity.errors import EchoMQError, IdError, InvalidInputError

NAMESPACES = st.text(string.ascii_uppercase, min_size=3, max_size=3)
NUMBERS = st.integers(0, 2**63 - 1)


def test_encode_and_parse_match_the_protocol_test_vectors() -> None:
    assert id_format.encode("USR", 274557032793636864) == "USR0KHTOWnGLuC"
    assert id_format.parse("USR0NgWEfAEJfs") == BrandedId("USR", 320636799581945856)
    with pytest.raises(IdError, match=r"USRzzzzzzzzzzz.*2\^63 or more"):
        id_format.parse("USRzzzzzzzzzzz")


@given(NAMESPACES, NUMBERS)
def test_parsing_undoes_encoding(namespace: str, number: int) -> None:
    text = id_format.encode(namespace, number)
    assert len(text.encode("ascii")) == 14
    assert id_format.parse(text) == BrandedId(namespace, number)
    assert str(id_format.parse(text)) == text
    assert id_format.check(text) is text


@given(NAMESPACES, st.lists(NUMBERS, unique=True))
def test_ids_of_one_namespace_sort_in_numeric_order(namespace: str, numbers: list[int]) -> None:
    ids = [id_format.encode(namespace, number).encode() for number in sorted(numbers)]
    assert ids == sorted(ids)


def test_unix_ms_returns_the_creation_time_of_an_id() -> None:
    text = id_format.encode("JOB", (1_750_000_000_123 - snowflake.EPOCH_MS) << 22 | 5 << 12 | 6)
    assert id_format.unix_ms(text) == 1_750_000_000_123
    assert id_format.parse(text).unix_ms == 1_750_000_000_123


BAD = [
    ("JOB", "has 3 characters"),
    ("", "has 0 characters"),
    ("JOB000000000000", "has 15 characters"),
    ("job00000000000", "begins with 'job'"),
    ("J0B00000000000", "begins with 'J0B'"),
    ("ÄÖÜ00000000000", "begins with 'ÄÖÜ'"),
    ("JOB0000000000_", "outside 0-9A-Za-z"),
    ("JOB0000000000\n", "outside 0-9A-Za-z"),
    ("JOB0000000000é", "outside 0-9A-Za-z"),
    ("JOBAzL8n0Y58m8", r"2\^63 or more"),
    (b"JOB00000000000", "must be str, not bytes"),
    (None, "must be str, not NoneType"),
    (7, "must be str, not int"),
]


@pytest.mark.parametrize(("value", "why"), BAD)
@pytest.mark.parametrize("check", [id_format.check, id_format.check_job, id_format.parse, id_format.unix_ms])
def test_invalid_id_raises_id_error_with_the_reason(check, value, why) -> None:
    with pytest.raises(IdError, match=why) as caught:
        check(value)
    assert repr(value) in str(caught.value)
    assert "; expected " in str(caught.value)


def test_check_job_requires_the_job_prefix() -> None:
    assert id_format.check_job("JOBAzL8n0Y58m7") == "JOBAzL8n0Y58m7"
    with pytest.raises(IdError, match="has the namespace USR"):
        id_format.check_job("USR0KHTOWnGLuC")


# Built from code points, because `st.text()` first spends seconds on Hypothesis's Unicode tables.
ANY_TEXT = st.lists(st.integers(0, 0x10FFFF).map(chr), max_size=16).map("".join)
NEAR_IDS = st.tuples(
    st.sampled_from(["JOB0", "JOBA", "JOBz", "USR0", "job0"]),
    st.lists(st.sampled_from("019AZaz09Az-\n"), min_size=9, max_size=11).map("".join),
).map("".join)


@given(ANY_TEXT | NEAR_IDS)
def test_check_job_agrees_with_parse(text: str) -> None:
    def accepts(check) -> bool:
        try:
            check(text)
        except IdError:
            return False
        return True

    assert accepts(id_format.check_job) == (accepts(id_format.parse) and text.startswith("JOB"))


@pytest.mark.parametrize("namespace", ["", "JO", "JOBS", "job", "J B", "JO1", "ÄBC", "JOB\n", None, b"JOB"])
def test_namespace_must_be_three_uppercase_letters(namespace) -> None:
    with pytest.raises(IdError, match="exactly three letters A-Z"):
        id_format.encode(namespace, 0)


def test_id_error_subclasses_invalid_input_error_and_value_error() -> None:
    assert issubclass(IdError, InvalidInputError)
    assert issubclass(IdError, ValueError)
    assert issubclass(IdError, EchoMQError)
