"""Which cron expressions are accepted, how they are normalized, and the errors for the rest."""

from __future__ import annotations

import pytest

from echomq.identity.errors import InvalidInputError
from echomq.timetables.cron_syntax import parse_cron, parse_new_cron


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("61 * * * *", "'61' as its minute: expected 0 to 59"),
        ("* 24 * * *", "'24' as its hour"),
        ("0 0 0 * *", "'0' as its day of the month"),
        ("0 0 1 13 *", "'13' as its month"),
        ("0 0 * * fri-mon", "'fri-mon' as its weekday"),
        ("*/0 * * * *", "as its minute"),
        ("٣ * * * *", "as its minute"),
        ("* * * *", "has 4 fields; expected five"),
        ("* * * * * * 2027", "has 7 fields; expected five .*remove any command or year"),
        ("", "has 0 fields"),
        ("@often", "not a known alias: use @hourly"),
        ("@reboot", "on_startup"),
        ("0 0 30 2 *", "would never run"),
        ("0 0 31 4,6,9,11 *", "would never run"),
    ],
)
def test_invalid_cron_expression_is_rejected_with_an_explanation(line: str, message: str) -> None:
    with pytest.raises(InvalidInputError, match=message):
        parse_cron(line)


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("*/61 * * * *", r"'\*/61 \* \* \* \*' has '\*/61' as its minute: .* 1 to 60, .* every\(minutes=61\)"),
        ("5/100 * * * *", r"'5/100' as its minute: .* every\(minutes=100\)"),
        ("0-59/70 * * * *", "'0-59/70' as its minute"),
        ("1,0-30/61 * * * *", "'1,0-30/61' as its minute"),
        ("0 */25 * * *", r"its hour: a step must be from 1 to 24, .* every\(hours=25\)"),
        ("0 0 */40 * *", r"its day of the month: a step must be from 1 to 31, .* every\(days=40\)"),
        ("0 0 1 */13 *", "its month: a step must be from 1 to 12"),
        ("0 0 * * */8", "its weekday: a step must be from 1 to 7"),
    ],
)
def test_oversized_step_is_rejected_for_new_schedules_but_parsed_for_stored_ones(line: str, message: str) -> None:
    with pytest.raises(InvalidInputError, match=message):
        parse_new_cron(line)
    assert parse_cron(line) == line


def test_largest_step_of_each_field_is_accepted() -> None:
    assert parse_new_cron("*/60 */24 */31 */12 */7").stored == "*/60 */24 */31 */12 */7"
    assert parse_new_cron("@Daily").stored == "0 0 * * *"


@pytest.mark.parametrize(
    ("line", "means"),
    [(" 0  9 * *  mon-fri ", "0 9 * * MON-FRI"), ("@Daily", "0 0 * * *"), ("0 0 29 2 *", "0 0 29 2 *")],
)
def test_parse_cron_normalizes_whitespace_case_and_aliases(line: str, means: str) -> None:
    assert parse_cron(line) == means


@pytest.mark.parametrize(
    ("line", "means"),
    [("5-5/3 * * * *", "5 * * * *"), ("1,15-15/9,20-30/5 0 1 JAN-JAN/2 5-5/1", "1,15,20-30/5 0 1 JAN 5")],
)
def test_single_value_range_with_a_step_is_normalized_to_that_value(line: str, means: str) -> None:
    assert parse_cron(line) == means
