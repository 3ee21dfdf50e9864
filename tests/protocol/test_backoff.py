"""Backoff is a pure number of milliseconds, exact also for attempts beyond any float."""

from __future__ import annotations

import math
from datetime import timedelta
from decimal import Decimal
from fractions import Fraction
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from echomq.identity.errors import InvalidInputError
from echomq.protocol.backoff import Exponential, Fixed, Jitter, Policy, delay_ms
from echomq.protocol.validation import MAX_SPAN_MS

MS = st.integers(0, 10**9)
POSITIVE_MS = st.integers(1, 10**9)
ATTEMPTS = st.integers(1, 200)
DOUBLING = st.builds(lambda base, more: Exponential(base, base + more), POSITIVE_MS, MS)
PLAIN = st.one_of(st.builds(Fixed, MS), DOUBLING)


@given(MS, st.integers(1, 10**12))
def test_fixed_delay_is_the_same_for_every_attempt(ms: int, attempts: int) -> None:
    assert delay_ms(Fixed(ms), attempts) == ms


@pytest.mark.parametrize(("attempts", "ms"), [(1, 100), (2, 200), (3, 400), (20, 10_000), (10**9, 10_000)])
def test_exponential_doubles_up_to_its_cap(attempts: int, ms: int) -> None:
    assert delay_ms(Exponential(100, 10_000), attempts) == ms


@given(DOUBLING, ATTEMPTS)
def test_exponential_delay_matches_the_capped_doubling_formula(policy: Exponential, attempts: int) -> None:
    assert delay_ms(policy, attempts) == min(policy.base * 2 ** (attempts - 1), policy.cap)


def test_exponential_returns_its_cap_for_a_huge_attempt_count() -> None:
    """The naive power of the second would never end."""
    assert delay_ms(Exponential(1, MAX_SPAN_MS), 10**9) == MAX_SPAN_MS
    assert delay_ms(Exponential(1, 1), 10**300) == 1


@given(PLAIN, ATTEMPTS, st.integers())
def test_jitter_is_between_zero_and_the_inner_delay(inner: Policy, attempts: int, seed: int) -> None:
    drawn = delay_ms(Jitter(inner), attempts, Random(seed))
    assert 0 <= drawn <= delay_ms(inner, attempts)
    assert drawn == delay_ms(Jitter(inner), attempts, Random(seed))


def test_jitter_produces_every_value_in_its_inclusive_range() -> None:
    random = Random(1)
    assert {delay_ms(Jitter(Fixed(3)), 1, random) for _ in range(200)} == {0, 1, 2, 3}
    assert {delay_ms(Jitter(Fixed(3)), 1) for _ in range(500)} == {0, 1, 2, 3}


def test_jitter_can_wrap_another_jitter() -> None:
    drawn = {delay_ms(Jitter(Jitter(Fixed(2))), 1, Random(seed)) for seed in range(200)}
    assert drawn == {0, 1, 2}


def test_plain_callable_is_accepted_as_a_backoff_policy() -> None:
    assert delay_ms(lambda attempts: attempts * 7, 3) == 21
    assert 0 <= delay_ms(Jitter(lambda attempts: 5), 1) <= 5


@pytest.mark.parametrize("result", [2.0, 1.1, Decimal("1.1"), Fraction(3, 2), timedelta(microseconds=1_001)])
def test_callable_result_is_rounded_up_to_whole_milliseconds(result) -> None:
    assert delay_ms(lambda attempts: result, 1) == 2


def test_oversized_delay_is_clamped_to_the_maximum() -> None:
    for result in (MAX_SPAN_MS + 1, 10**400, math.inf, Decimal("inf"), timedelta.max):
        assert delay_ms(lambda attempts, result=result: result, 1) == MAX_SPAN_MS
    assert delay_ms(lambda attempts: 1_000 * 1.5**attempts, 5_000) == MAX_SPAN_MS


@pytest.mark.parametrize("attempts", [46, 47, 1_024, 5_000])
def test_cap_in_a_callable_still_applies_when_its_formula_overflows(attempts: int) -> None:
    assert delay_ms(lambda n: min(timedelta(seconds=2**n), timedelta(hours=1)), attempts) == 3_600_000
    assert delay_ms(lambda n: min(1_000 * 2.0**n, 60_000), attempts) == 60_000


@pytest.mark.parametrize("result", [-1, -math.inf, math.nan, timedelta(seconds=-1), True, None, "5"])
def test_invalid_callable_result_raises_invalid_input_error(result) -> None:
    with pytest.raises(InvalidInputError, match=r"backoff function .* returned .* for attempts=4"):
        delay_ms(lambda attempts: result, 4)


@pytest.mark.parametrize("attempts", [0, -1, True, 1.0, "1", None])
def test_attempts_must_be_a_positive_integer(attempts) -> None:
    for policy in (Fixed(1), Exponential(1, 1), Jitter(Fixed(1)), lambda attempts: 1):
        with pytest.raises(InvalidInputError, match="attempts"):
            delay_ms(policy, attempts)


@pytest.mark.parametrize(
    ("make", "names"),
    [
        (lambda: Fixed(-1), "Fixed ms must be from .*, not -1"),
        (lambda: Fixed(True), "Fixed ms must be a timedelta"),
        (lambda: Fixed(1.0), "Fixed ms must be a timedelta"),  # type: ignore[arg-type]
        (lambda: Fixed(MAX_SPAN_MS + 1), f"Fixed ms must be from .*, not {MAX_SPAN_MS + 1}"),
        (lambda: Exponential(0, 1), "Exponential base must be from .*, not 0"),
        (lambda: Exponential(1, 0), "Exponential cap must be from 1 to .*, not 0"),
        (lambda: Exponential(10, 5), r"Exponential cap \(5 ms\) is less than its base \(10 ms\).*Fixed"),
        (lambda: Exponential(True, 1), "Exponential base must be a timedelta"),
        (lambda: Exponential(1, "9"), "Exponential cap must be a timedelta"),  # type: ignore[arg-type]
        (lambda: Jitter(5), r"a backoff must be .*, not 5.*Exponential\(timedelta"),  # type: ignore[arg-type]
        (lambda: delay_ms(5, 1), "a backoff must be .*, not 5"),  # type: ignore[arg-type]
    ],
)
def test_invalid_policy_arguments_are_rejected_at_construction(make, names: str) -> None:
    with pytest.raises(InvalidInputError, match=names):
        make()


def test_policies_are_immutable_hashable_and_compare_by_value() -> None:
    assert Exponential(base=1, cap=2) == Exponential(1, 2)
    assert {Fixed(1), Fixed(1)} == {Fixed(1)}
    with pytest.raises(AttributeError):
        Fixed(1).ms = 2  # type: ignore[misc]
