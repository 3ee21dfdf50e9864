"""What is said of another cron's line leads to the times that it has there."""

from __future__ import annotations

import ast
import re

import pytest

from echomq import Cron, InvalidInputError
from echomq.scheduling.cron_syntax import parse_new_cron
from support.subprocesses import cli


@pytest.mark.parametrize(
    ("theirs", "ours"),
    [
        ("0 9 * * ? *", "0 9 * * *"),
        ("cron(0 9 ? * 2-6 *)", "0 9 * * mon-fri"),
        ("0/15 8-17 ? * 1,7 *", "*/15 8-17 * * sat,sun"),
        ("15 10 ? * 6L 2090-2091", "15 10 * * friL"),
        ("0 8 ? * 3#2 *", "0 8 * * tue#2"),
        ("0 8 ? * 2/2 *", "0 8 * * mon,wed,fri"),
        ("0 8 ? * L *", "0 8 * * sat"),
        ("0 18 L * ? *", "0 18 L * *"),
    ],
)
def test_eventbridge_expression_error_suggests_the_equivalent_cron_line(theirs: str, ours: str) -> None:
    with pytest.raises(InvalidInputError, match="EventBridge") as refusal:
        Cron(theirs)
    advice = re.search("write '(.*)'", str(refusal.value))
    assert advice
    assert Cron(advice[1]).preview(40) == Cron(ours).preview(40)
    assert ("start= and end=" in str(refusal.value)) is ("2090" in theirs)


@pytest.mark.parametrize(
    ("line", "warning"),
    [
        ("0 9 ? * 2-6", "here 1 is Monday"),
        ("0 0 9 1-7 * MON", "mon#1"),
        ("0 9 15-21 * 5", "['0 9 15-21 * *', '0 9 * * 5']"),
        *((f"0 9 {days}", "Celery") for days in ("2-8 * wed", "25-31 * fri", "1-7,15-21 * mon", "1-3 * mon-fri")),
        ("0 9 */2 * mon", ""),
        ("0 9 1 * */2", ""),
        ("0 9 1 * ?", ""),
        ("@weekly", ""),
        ("0 9 ? * MON-FRI", ""),
        ("0 9 ? * FRI#3", ""),
        ("0 9 1-7 * *", ""),
        ("* * * * * */5", "write '*/5 * * * * *'"),
        ("*/15 9 * * * */2", "write '*/2 */15 9 * * *'"),
        ("* * * * * */1", ""),
        ("* 30 * * * */2", ""),  # 30 cannot be an hour, so the seconds do come first
        ("0 0 9 * * */2", ""),
        ("* * * * */2", ""),
        ("*/5 * * * * *", ""),
    ],
)
def test_ambiguous_cron_line_is_accepted_with_a_warning(
    line: str, warning: str, caplog: pytest.LogCaptureFixture
) -> None:
    parse_new_cron.cache_clear()
    parse_new_cron(line)
    assert [warning in each for each in caplog.messages] == [True] * bool(warning)


@pytest.mark.parametrize("line", ["0 9 2-8 * wed", "30 0 9 L,15W jan-jun friL", "0 9 1 */2 mon#2"])
def test_list_suggested_for_a_day_or_a_weekday_has_the_same_times_and_no_warning(
    line: str, caplog: pytest.LogCaptureFixture
) -> None:
    parse_new_cron.cache_clear()
    times = Cron(line).preview(60)
    assert Cron(ast.literal_eval(caplog.messages[0].partition("write the list ")[2])).preview(60) == times
    assert len(caplog.messages) == 1


@pytest.mark.parametrize(
    ("theirs", "ours"),
    [
        ("* * * * * */10", "*/10 * * * * *"),
        ("* * * * mon */5", "*/5 * * * * mon"),
        ("*/2 * 31 * * */30", "*/30 */2 * 31 * *"),
    ],
)
def test_invalid_line_with_the_seconds_last_is_refused_with_the_right_line(
    theirs: str, ours: str, caplog: pytest.LogCaptureFixture
) -> None:
    with pytest.raises(InvalidInputError, match=f"seconds.*write {re.escape(repr(ours))}"):
        Cron(theirs)
    assert Cron(ours).preview(1)
    assert caplog.messages == []


def test_line_that_is_invalid_in_both_orders_gets_no_advice_to_move_the_seconds() -> None:
    with pytest.raises(InvalidInputError, match=r"'\*/90' as its weekday"):
        Cron("* * * * * */90")


@pytest.mark.slow
def test_cron_command_prints_the_ambiguity_warning() -> None:
    done = cli("cron", "0 0 9 1-7 * MON")
    assert (done.returncode, "mon#1" in done.stderr) == (0, True)


@pytest.mark.parametrize("line", ["0 0 * * *", "30 0 0 * * MON"])
@pytest.mark.parametrize("zone", ["UTC", "Europe/Berlin"])
def test_line_that_ends_with_a_time_zone_is_refused_with_the_advice_to_pass_tz(line: str, zone: str) -> None:
    with pytest.raises(InvalidInputError, match=re.escape(f"time zone: write {line!r}, and pass tz={zone!r}")):
        Cron(f"{line} {zone}")


@pytest.mark.parametrize("word", ["__init__/x", "a/" * 3_000 + "a"], ids=["module", "deep"])
def test_word_that_zoneinfo_cannot_import_is_refused_as_a_weekday_and_as_a_zone(word: str) -> None:
    with pytest.raises(InvalidInputError, match="as its weekday"):
        Cron(f"0 0 * * * {word}")
    with pytest.raises(InvalidInputError, match="zone"):
        Cron("0 0 * * *", tz=word)
