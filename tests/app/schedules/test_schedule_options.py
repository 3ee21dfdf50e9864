"""Invalid options of `every` and `cron` are rejected in one sentence that says what to write."""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Any
from zoneinfo import ZoneInfo

import pytest
import pytz

from echomq import CatchUp, Cron, EchoMQ, Every, InvalidInputError
from echomq.app.schedules.schedule_options import cron_timing, every_timing
from echomq.errors import JobDefinitionError

HOUR = timedelta(hours=1)
NOW = datetime(2026, 6, 1, 12, tzinfo=UTC)
NAIVE = NOW.replace(tzinfo=None)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({}, "every needs a duration"),
        ({"hours": 0}, "every needs a positive period"),
        ({"seconds": 0.0001}, "every needs a whole number of milliseconds"),
        (
            {"hours": 1, "tz": "Europe/Berlin"},
            r"every\(...\) accepts tz only with exclude, .*use cron\('0 9 \* \* \*', tz=...\)",
        ),
        ({"hours": 1, "anchor": NAIVE}, "anchor takes an aware datetime, .* is naive"),
        ({"hours": 1, "start": NAIVE}, "start takes an aware datetime, .* is naive"),
        ({"hours": 1, "end": NAIVE}, "end takes an aware datetime, .* is naive"),
        ({"hours": 1, "anchor": "2026-01-01"}, "anchor takes an aware datetime, not str"),
        ({"hours": 1, "first_in": "5"}, "first_in must be a timedelta"),
        ({"hours": 1, "first_in": HOUR, "anchor": NOW}, "takes either first_in .* or anchor .*, not both"),
        ({"hours": 1, "first_in": HOUR, "start": NOW}, "takes either first_in .* or start .*, not both"),
        (
            {"hours": 1, "jitter": 3_601},
            "jitter is 3601 s, but must not exceed the shortest gap between the schedule's runs, 3600 s",
        ),
        ({"hours": 1, "jitter": timedelta(days=1)}, "jitter is 86400 s, but must not exceed"),
        ({"hours": 1, "jitter": -1}, "jitter must be zero or more"),
        ({"hours": 1, "jitter": float("nan")}, "jitter must be a finite number of seconds, not nan"),
        ({"hours": 1, "jitter": "30"}, "jitter must be a number of seconds or a timedelta, not str"),
        ({"hours": 1, "jitter": True}, "jitter must be a number of seconds or a timedelta, not bool"),
        ({"hours": 1, "catch_up": "all"}, r"catch_up must be 'skip', 'one' or CatchUp.all\(limit\)"),
        ({"hours": 1, "catch_up": "on"}, "catch_up must be 'skip', 'one' or"),
        ({"hours": 1, "catch_up": 3}, "catch_up must be 'skip', 'one' or"),
        ({"hours": 1, "catch_up": ("all", 0)}, "the limit of catch_up must be from 1 to 1000, not 0"),
        ({"hours": 1, "catch_up": ("all", 1_001)}, "the limit of catch_up must be from 1 to 1000"),
        ({"hours": 1, "catch_up": ("skip", 5)}, "'skip' and 'one' do not accept one"),
        ({"hours": 1, "overlap": "queue"}, "overlap must be 'allow', 'skip', 'wait' or 'cancel', not 'queue'"),
        (
            {"hours": 1, "overlap": "skip", "catch_up": ("all", 5)},
            r"catch_up=all\(5\) starts several .*overlap='allow'",
        ),
        ({"hours": 1, "start": NOW, "end": NOW - HOUR}, "start .* is after end .*: swap them"),
        ({"hours": 1, "overlap": "wait", "catch_up": ("all", 5)}, "which overlap='wait' forbids"),
        ({"hours": 1, "after_end": True, "anchor": NOW}, "remove anchor"),
        ({"hours": 1, "after_end": True, "overlap": "skip"}, "remove overlap"),
        ({"hours": 1, "after_end": True, "catch_up": "one"}, "remove catch_up"),
        ({"hours": 1, "after_end": 1}, "after_end must be True or False"),
        ({"hours": 1, "max_runs": 0}, "max_runs must be from 1 to"),
        ({"hours": 1, "max_runs": 1.5}, "max_runs must be an integer"),
        ({"hours": 1, "paused": "yes"}, "paused must be True or False"),
        (
            {"hours": 5, "anchor": NOW, "start": NOW + HOUR, "end": NOW + 2 * HOUR},
            r"no run between start and end; first run after start: 2026-06-01T17:00:00\+00:00",
        ),
    ],
)
def test_periodic_schedule_refuses_invalid_or_conflicting_options(options: dict[str, Any], message: str) -> None:
    with pytest.raises(InvalidInputError, match=message):
        every_timing(None, options)  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("line", "options", "message"),
    [
        ("0 0 30 2 *", {}, "would never run"),
        ("61 * * * *", {}, "'61' as its minute"),
        ("*/61 * * * *", {}, "'[*]/61' as its minute: a step must be from 1 to 60"),
        (5, {}, "a cron line must be text"),
        ("@daily", {"tz": "Europe/Berln"}, "nearest: Europe/Berlin"),
        ("@daily", {"tz": 2}, "tz must be the IANA name of a zone"),
        ("@daily", {"anchor": NOW}, r"cron\(...\) does not accept anchor: the cron line sets the times"),
        (
            "@daily",
            {"first_in": HOUR},
            r"cron\(...\) does not accept first_in: .*start=... to delay the first run",
        ),
        ("0 9,10 * * *", {"jitter": 3_601}, "shortest gap between the schedule's runs, 3600 s"),
        ("*/5 * * * *", {"jitter": HOUR}, "shortest gap between the schedule's runs, 300 s"),
        ("@daily", {"start": NOW, "end": NOW + HOUR}, "first run after start: 2026-06-02T00:00:00"),
        ("0 0 29 2 *", {"start": NOW, "end": NOW + 365 * 24 * HOUR}, "first run after start: 2028-02-29"),
    ],
)
def test_cron_refuses_invalid_lines_and_conflicting_options(line: Any, options: dict[str, Any], message: str) -> None:
    with pytest.raises(InvalidInputError, match=message):
        cron_timing(line, options)  # type: ignore[arg-type]


def test_unknown_keyword_raises_type_error_with_a_suggestion() -> None:
    with pytest.raises(TypeError, match=r"every\(\) got an unexpected keyword argument 'jiter'; did you mean jitter\?"):
        every_timing(HOUR, {"jiter": 5})  # type: ignore[typeddict-unknown-key]
    with pytest.raises(
        TypeError, match=r"cron\(\) got an unexpected keyword argument 'zzz'; valid keywords are tz, jitter"
    ):
        cron_timing("@daily", {"zzz": 5})  # type: ignore[typeddict-unknown-key]


def test_schedule_is_refused_unless_its_expiry_is_longer_than_its_jitter() -> None:
    mq = EchoMQ("valkey://localhost:1", default_queue="a")
    said = "expires is 30 s and counts from the scheduled time, but jitter can delay a run by 30 s"

    @mq.job
    def send() -> None: ...

    short = send.options(expires=timedelta(seconds=30))
    with pytest.raises(InvalidInputError, match=said):
        short.every(hours=1, name="n", jitter=30)
    with pytest.raises(InvalidInputError, match=said):
        short.cron("@daily", name="n", jitter=30)
    with pytest.raises(InvalidInputError, match=said):
        mq.job(name="other", expires=timedelta(seconds=30), schedule=Every(hours=1, jitter=30))(lambda: None)
    short.every(hours=1, name="n", jitter=29.999)


@pytest.mark.parametrize("jitter", [0, 3_600, timedelta(minutes=60), 0.5])
def test_jitter_may_be_as_long_as_the_period(jitter: Any) -> None:
    jitter_ms = every_timing(HOUR, {"jitter": jitter}).definition.jitter_ms
    assert jitter_ms == (jitter if isinstance(jitter, timedelta) else timedelta(seconds=jitter)) // timedelta(
        milliseconds=1
    )


def test_same_anchor_in_different_time_zones_gives_equal_timing() -> None:
    berlin = every_timing(HOUR, {"anchor": datetime(2026, 6, 1, 14, tzinfo=ZoneInfo("Europe/Berlin"))})
    assert berlin == every_timing(HOUR, {"anchor": NOW})


def test_datetimes_are_counted_and_compared_as_instants() -> None:
    old = datetime(1969, 7, 1, tzinfo=ZoneInfo("America/New_York"))
    assert Every(days=1, anchor=old).timing == Every(days=1, anchor=old.astimezone(UTC)).timing
    assert Every(HOUR, start=NOW.replace(hour=14, tzinfo=pytz.timezone("Europe/Berlin"))).timing.base_ms == (
        NOW.timestamp() * 1_000
    )
    earlier = datetime(2025, 10, 26, 2, 45, tzinfo=ZoneInfo("Europe/Berlin"))
    later = earlier.replace(minute=15, fold=1)
    Every(HOUR, start=earlier, end=later)
    with pytest.raises(InvalidInputError, match="is after end"):
        Every(HOUR, start=later, end=earlier)


@pytest.mark.parametrize(
    ("call", "way"),
    [
        (lambda job: job.every(months=1, name="n"), 'cron("0 0 1 * *")'),
        (lambda job: job.after(years=1), "at(...)"),
        (lambda job: job.after(NOW), "at(...)"),
        (lambda job: job.at("2026-12-24T18:00Z"), "datetime.fromisoformat"),
        (lambda job: job.every(days=1, at="04:05", name="n"), 'cron("5 4 * * *"'),
        (lambda job: job.cron("@daily", start=NOW.date(), name="n"), "datetime(2026, 6, 1"),
        (lambda job: Cron("@daily", timezone="UTC"), "did you mean tz?"),
    ],
)
def test_unsupported_time_format_error_shows_the_correct_form(call: Callable[[Any], object], way: str) -> None:
    with pytest.raises((TypeError, InvalidInputError)) as raised:
        call(EchoMQ().job(one_argument))
    assert way in str(raised.value)


def test_periodic_schedule_with_explicit_default_options_still_counts_as_plain() -> None:
    said = every_timing(HOUR, {"catch_up": "one", "overlap": "allow", "jitter": 0, "anchor": None, "paused": None})
    assert said.definition.is_plain
    assert every_timing(HOUR, {"catch_up": CatchUp.all(5)}) == every_timing(HOUR, {"catch_up": ("all", 5)})


def one_argument(whom: str) -> None: ...


WRONG: list[tuple[Callable[[EchoMQ], object], str]] = [
    (lambda mq: mq.job(schedule=5), r"schedule must be Every\(hours=1\), Cron\(.*\) or a list of these, not 5"),
    (lambda mq: mq.job(schedule=["@daily"]), "or a list of these, not '@daily'"),
    (lambda mq: mq.job(schedule=[Every(HOUR), Cron("@daily")]), "two schedules of a job have the same default name"),
    (lambda mq: mq.job(schedule=[Every(HOUR, name="a"), Every(HOUR, name="a")]), "have the name 'a'"),
    (
        lambda mq: mq.job(schedule=Every(HOUR))(one_argument),
        r"missing a required argument: 'whom'; .*Every\(..., args=",
    ),
    (lambda mq: mq.job(schedule=Cron("@daily", args=(1, 2)))(one_argument), "too many positional arguments"),
    (lambda mq: mq.job(schedule=Cron("@daily", kwargs={"who": 1}))(one_argument), "argument"),
]


@pytest.mark.parametrize(("build", "message"), WRONG)
def test_invalid_schedule_declaration_raises_job_definition_error(
    build: Callable[[EchoMQ], object], message: str
) -> None:
    mq = EchoMQ("valkey://nowhere")
    with pytest.raises(JobDefinitionError, match=message):
        build(mq)
    assert not mq.jobs


def test_empty_or_unprintable_schedule_name_is_refused(mq: EchoMQ) -> None:
    @mq.job
    def send() -> None: ...

    for build in (lambda: send.every(hours=1, name="a\nb"), lambda: Every(hours=1, name="")):
        with pytest.raises(InvalidInputError, match="must be a non-empty string of printable characters"):
            build()
