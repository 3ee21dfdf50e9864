"""Datetimes and durations are rounded up to milliseconds, and invalid ones are rejected by name."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta, timezone
from fractions import Fraction
from zoneinfo import ZoneInfo

import pytest
from hypothesis import given
from hypothesis import strategies as st

from echomq import EchoMQ, Fixed, InvalidInputError, Retry, Snooze, current_job
from echomq.app.time_arguments import instant_ms, span_ms

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)

mq = EchoMQ("valkey://localhost:1")


@mq.job
def work() -> None: ...


@pytest.mark.slow
@given(st.datetimes(min_value=datetime(1970, 1, 1), timezones=st.timezones()))  # noqa: DTZ001
def test_datetime_is_rounded_up_to_the_next_millisecond(when: datetime) -> None:
    ms = instant_ms("at", when)
    late = timedelta(milliseconds=ms) - (when - EPOCH)
    assert timedelta(0) <= late < timedelta(milliseconds=1) or ms == 0


@given(st.timedeltas(min_value=timedelta(microseconds=1), max_value=timedelta(days=100_000_000)))
def test_duration_is_rounded_up_to_the_next_millisecond(span: timedelta) -> None:
    assert timedelta(0) <= timedelta(milliseconds=span_ms("after", span)) - span < timedelta(milliseconds=1)


def test_instant_ms_respects_the_time_zone() -> None:
    berlin = datetime(2026, 7, 1, 12, tzinfo=ZoneInfo("Europe/Berlin"))
    assert instant_ms("at", berlin) == instant_ms("at", datetime(2026, 7, 1, 10, tzinfo=UTC))


def test_datetime_before_1970_is_clamped_to_zero() -> None:
    assert instant_ms("at", datetime(1969, 1, 1, tzinfo=UTC)) == 0
    assert instant_ms("at", datetime(1, 1, 1, tzinfo=timezone(timedelta(hours=14)))) == 0


def test_a_naive_datetime_is_refused_with_its_value_and_the_remedy() -> None:
    with pytest.raises(InvalidInputError, match=r"datetime\.datetime\(2026, 1, 1, 0, 0\) is naive.*ZoneInfo"):
        work.at(datetime(2026, 1, 1))  # noqa: DTZ001


@pytest.mark.parametrize("wrong", ["tomorrow", 5, timedelta(hours=1), None])
def test_at_method_accepts_only_a_datetime(wrong) -> None:
    with pytest.raises(InvalidInputError, match="at takes an aware datetime, not"):
        work.at(wrong)


@pytest.mark.parametrize("make", [work.after, lambda *a, **k: work.every(*a, name="n", **k), Snooze])
class TestSpans:
    @pytest.mark.parametrize(
        ("options", "message"),
        [
            ({}, "needs a duration"),
            ({"seconds": True}, r"\(seconds=True\) is not a valid duration: pass numbers"),
            ({"days": 10**10}, "is not a valid duration"),
            ({"hours": float("nan")}, "hours=nan"),
            ({"hours": float("inf")}, "hours=inf"),
            ({"minutes": "5"}, "minutes='5'"),
            ({"days": 10**9 - 1}, r"is 86399999913600 s; the maximum is 9002801208229887 ms"),
        ],
    )
    def test_missing_or_invalid_duration_keywords_are_rejected(self, make, options, message) -> None:
        with pytest.raises(InvalidInputError, match=message):
            make(**options)

    @pytest.mark.parametrize("wrong", [True, float("nan"), float("inf"), "5 minutes"])
    def test_duration_must_be_a_timedelta_or_a_finite_number(self, make, wrong) -> None:
        with pytest.raises(InvalidInputError):
            make(wrong)

    def test_unknown_unit_keyword_raises_type_error_with_a_suggestion(self, make) -> None:
        message = r"unexpected keyword argument 'minuets'; did you mean minutes"
        with pytest.raises(TypeError, match=message):
            make(minuets=5)

    def test_duration_above_the_maximum_is_rejected(self, make) -> None:
        with pytest.raises(InvalidInputError, match=r"is 86399999999999\.999999 s; the maximum is 9002801208229887 ms"):
            make(timedelta.max)

    def test_timedelta_combined_with_unit_keywords_is_rejected(self, make) -> None:
        with pytest.raises(InvalidInputError, match="not both"):
            make(timedelta(seconds=1), minutes=1)


def test_schedule_period_must_be_a_whole_number_of_milliseconds() -> None:
    with pytest.raises(InvalidInputError, match="whole number of milliseconds"):
        work.every(seconds=1 / 3, name="n")
    with pytest.raises(InvalidInputError, match=r"not 86400\.000001 s$"):
        work.every(timedelta(days=1, microseconds=1), name="n")
    assert repr(work.every(milliseconds=1, name="n")).endswith("every 1 ms>")


@pytest.mark.parametrize("wrong", ["5", True])
def test_first_in_must_be_a_duration(wrong) -> None:
    with pytest.raises(InvalidInputError, match="first_in"):
        work.every(hours=1, name="n", first_in=wrong)


@pytest.mark.parametrize("wrong", ["", "a\0b", 5, None, "a\nb"])
def test_schedule_name_must_be_printable_text(wrong) -> None:
    with pytest.raises(InvalidInputError, match="name of a schedule"):
        work.every(hours=1, name=wrong)


def test_duration_keyword_accepts_a_fraction() -> None:
    assert span_ms("after", None, {"minutes": Fraction(1, 2)}) == 30_000


def test_backoff_and_deadline_extension_and_clock_advance_accept_plain_seconds(server) -> None:
    mq = EchoMQ()

    @mq.job(name="extends", backoff=5, timeout=600)
    def extends() -> bool:
        return current_job().deadline == current_job().extend(0)

    assert extends.defaults.backoff == Fixed(5_000)
    with mq.testing(server.url):
        job = extends.enqueue()
        assert (mq.clock.advance(0).jobs, mq.clock.ahead) == (0, timedelta(0))
        mq.drain_blocking()
        assert job.get(0) is True


def test_pandas_nat_is_rejected_with_a_specific_error() -> None:
    class NaTType(datetime): ...

    @EchoMQ().job(name="remind")
    def remind(when: datetime | None) -> None: ...

    for use in (remind.at, remind.s):
        with pytest.raises(InvalidInputError, match=r"pandas\.NaT.*a missing time"):
            use(NaTType(1, 1, 1))


@pytest.mark.parametrize("stamp", [52 * 365 * 86_400, 1_800_000_000.5, 2**31 - 1, 99 * 365 * 86_400 - 1])
@pytest.mark.parametrize(
    ("what", "use"),
    [
        ("after", work.after),
        ("after", lambda stamp: work.after(seconds=stamp)),
        ("after", lambda stamp: Retry(after=stamp)),
        ("Snooze", Snooze),
        ("Snooze", lambda stamp: Snooze(milliseconds=stamp * 1_000)),
        ("expires", lambda stamp: work.options(expires=stamp)),
        ("timeout", lambda stamp: work.options(timeout=stamp)),
        ("result_ttl", lambda stamp: work.options(result_ttl=stamp)),
    ],
)
def test_unix_time_as_a_duration_is_refused(what, use, stamp) -> None:
    with pytest.raises(InvalidInputError, match=rf"^{what} .* Unix time: .* timedelta\(days={stamp // 86_400:.0f}\)"):
        use(stamp)


@pytest.mark.parametrize("seconds", [60, 10**9, 52 * 365 * 86_400 - 1, 99 * 365 * 86_400, 2**32 - 1])
def test_number_outside_the_range_of_unix_times_is_a_duration(seconds: int) -> None:
    assert Snooze(seconds).delay_ms == seconds * 1_000


def test_duration_with_a_larger_unit_is_never_taken_for_a_unix_time() -> None:
    assert Snooze(timedelta(days=20_000)).delay_ms == Snooze(days=20_000, seconds=0).delay_ms == 20_000 * 86_400_000
