"""What is said of another cron's line leads to the times that it has there."""

from __future__ import annotations

import ast
import re
from datetime import UTC, datetime

import pytest

from echomq import Cron, Every, Hours, InvalidInputError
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


FRIDAY_13 = "FREQ=MONTHLY;BYMONTHDAY=13;BYDAY=FR"


@pytest.mark.parametrize(
    ("line", "spellings"),
    [
        ("0 9 1-7 * mon", [["0 9 1-7 * *", "0 9 * * mon"], "0 9 * * mon#1"]),
        ("30 0 9 15-21 2 5,7", [["30 0 9 15-21 2 *", "30 0 9 * 2 5,7"], "30 0 9 * 2 5#3,7#3"]),
        ("0 9 1-7 * mon-fri", [["0 9 1-7 * *", "0 9 * * mon-fri"], FRIDAY_13]),
        ("0 9 2-8 * wed", [["0 9 2-8 * *", "0 9 * * wed"], FRIDAY_13]),
        ("0 9 L,15W * friL", [["0 9 L,15W * *", "0 9 * * friL"], FRIDAY_13]),
        ("0 9 31 2 mon", [["0 9 * 2 mon"], FRIDAY_13]),
        ("0 9 ? * 2-6", ["0 9 ? * mon-fri", "0 9 ? * tue-sat"]),
        ("0 9 ? * 1,7", ["0 9 ? * sun,sat", "0 9 ? * mon,sun"]),
        ("0 9 ? * 0", ["0 9 ? * sun", "0 9 ? * sun"]),
        ("0 9 ? * 0-7", ["0 9 ? * sun-sat", "0 9 * * 0-7"]),
        ("0 0 9 ? * 6L,3#2", ["0 0 9 ? * friL,tue#2", "0 0 9 ? * satL,wed#2"]),
        ("* * * * * */5", ["*/5 * * * * *", "0-59 * * * * */5"]),
        ("*/15 9 * 1 * */2", ["*/2 */15 9 * 1 *", "0-59/15 9 * 1 * */2"]),
        ("* * * * */2 */5", ["0-59/5 * * * * */2", "0-59 * * * */2 */5"]),
        ("* * 1 * mon */5", [["*/5 * * 1 * *", "*/5 * * * * mon"]]),
    ],
)
def test_ambiguous_line_is_refused_with_an_accepted_spelling_for_each_meaning(
    line: str, spellings: list[str | list[str]]
) -> None:
    with pytest.raises(InvalidInputError) as refusal:
        Cron(line)
    suggested = re.findall(r"(?:write|the lines|as in) ('.*?'|\[.*?\])", str(refusal.value))
    assert [*map(ast.literal_eval, suggested)] == spellings
    assert all(Cron(spelling).preview(1) for spelling in spellings)


@pytest.mark.parametrize(
    "line",
    [
        *("0 9 */2 * mon", "0 9 1 * */2", "0 9 1 * ?", "@weekly", "0 9 1-7 * *"),
        *("0 9 ? * MON-FRI", "0 9 ? * FRI#3", "0 9 ? * */2", "0 9 * * 2"),
        *("* * * * * */1", "0 0 9 * * */2", "* * * * */2", "*/5 * * * * *"),
        "* 30 * * * */2",  # 30 cannot be an hour, so the seconds do come first
    ],
)
def test_line_with_one_meaning_is_accepted_in_silence(line: str, caplog: pytest.LogCaptureFixture) -> None:
    assert Cron(line).preview(1)
    assert caplog.messages == []


@pytest.mark.parametrize(
    "declare",
    [
        lambda line: Cron(["@daily", line, "FREQ=DAILY"]),
        lambda line: Cron(f"CRON_TZ=Asia/Tokyo {line}  # a comment"),
        lambda line: Cron("@daily", exclude=[datetime(2090, 1, 1, tzinfo=UTC).date(), line]),
        lambda line: Cron("@every 1h", exclude=line),
        lambda line: Every(hours=1, exclude=line),
        lambda line: Hours("09:00-17:00", tz="UTC", exclude=line),
    ],
    ids=["list", "zone", "exclude", "@every", "interval", "hours"],
)
def test_ambiguous_line_is_refused_wherever_it_is_declared(declare) -> None:
    with pytest.raises(InvalidInputError, match="has a day and a weekday"):
        declare("* 9 1-7 * mon")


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
def test_cron_command_refuses_an_ambiguous_line() -> None:
    done = cli("cron", "0 0 9 1-7 * MON")
    assert (done.returncode, "MON#1" in done.stderr) == (2, True)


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
