"""Converts user-supplied hours and days to their stored form: `09:00-17:00;mon-fri;Europe/Berlin;<exclusions>`.

`hours_opening.py` finds when the hours are open. The public class is in `app/client/hours.py`.
"""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Final

from echomq.identity.errors import InvalidInputError
from echomq.identity.minter import wall_clock_ms
from echomq.protocol.limits import MAX_HOURS, within
from echomq.timetables.cron_syntax import parse_new_cron
from echomq.timetables.time_zones import zone_name
from echomq.timetables.wall_clock import DAY

_HOUR: Final = 3_600
_DASHES: Final = re.compile("[\u2010-\u2015\u2212]")
_SPAN: Final = re.compile(r"([01]?[0-9]|2[0-3]):([0-5][0-9])-([01]?[0-9]|2[0-3]|24(?=:00)):([0-5][0-9])")
_DAY_NAMES: Final = {name[:2]: name for name in ("mon", "tue", "wed", "thu", "fri", "sat", "sun")}


def stored_hours(hours: object, days: object, tz: object, exclude: object) -> str:
    """Check the arguments of `Hours`, and return their stored text. Raises `InvalidInputError`."""
    from echomq.timetables.exclude_option import parse_exclude, with_calendars  # lazy: reading hours doesn't need it

    if not isinstance(hours, str):
        raise InvalidInputError(f"hours must be a string such as '09:00-17:00', not {hours!r:.80}")
    if not isinstance(days, str):
        raise InvalidInputError(f"days must be a string such as 'mon-fri' or 'sat,sun', not {days!r:.80}")
    typed = _spans(within("hours", hours, MAX_HOURS)), _days(within("days", days, MAX_HOURS))
    days_off, calendars, ambiguous = parse_exclude(exclude)
    if ambiguous:
        raise InvalidInputError(ambiguous[0].ambiguity)
    if calendars:
        days_off = with_calendars(days_off, calendars, wall_clock_ms())
    return ";".join((*typed, zone_name(tz), days_off))


def parts_of(stored: str) -> list[str]:
    """Split stored text into its hours, days, zone and exclusions. A missing part is an empty string."""
    return [*stored.split(";", 3), "", "", ""][:4]


def hours_words(stored: str) -> str:
    """Format stored hours for display: `09:00-17:00 on mon-fri in Europe/Berlin`."""
    hours, days, tz, days_off = parts_of(stored)
    return f"{hours}{'' if days == '*' else f' on {days}'} in {tz}{', with exclusions' if days_off else ''}"


def span_of(text: str) -> tuple[int, int]:
    """Parse a span such as `09:00-17:00` into its start and end, in seconds from the midnight before it starts."""
    if (match := _SPAN.fullmatch(text)) is None:
        hint = "; pass the days separately, as in days='mon-fri'" if text[:2].lower() in _DAY_NAMES else ""
        raise InvalidInputError(
            f"{text!r:.80} in hours is not a valid range: write two 24-hour times with minutes, as in '09:00-17:00', "
            f"'22:00-06:00' or '09:00-12:00,13:00-17:00'{hint}"
        )
    opens, closes = (int(match[at]) * _HOUR + int(match[at + 1]) * 60 for at in (1, 3))
    if opens == closes:
        raise InvalidInputError(
            f"{text!r} in hours starts and ends at the same time: for the whole day, write '00:00-24:00'"
        )
    return opens, closes if closes > opens else closes + DAY


@lru_cache(maxsize=1_024)
def _spans(typed: str) -> str:
    spans = {text: span_of(text) for text in _tidied(typed).split(",")}
    for text, (opens, closes) in spans.items():
        _refuse_twelve_hour_clock(text, opens, closes)
    return ",".join(_format_span(*span) for span in sorted(set(spans.values())))


def _refuse_twelve_hour_clock(text: str, opens: int, closes: int) -> None:
    """Reject spans that look like 12-hour times, such as `9:00-5:00` and `1:00-5:00`.

    A leading zero or an hour above 12 shows that the 24-hour clock is meant.
    """
    first, last = (time.partition(":")[0] for time in text.split("-"))
    if not (1 <= int(first) <= 12 and 1 <= int(last) <= 12):
        return
    noon = 12 * _HOUR
    if closes > DAY and not last.startswith("0"):
        by_day = _format_span(opens, closes - noon)
        as_typed = (
            _format_span(opens, closes) if int(last) < 10 else f"{_format_span(opens, DAY)},{_format_span(0, closes)}"
        )
    elif closes < DAY and opens < 7 * _HOUR and not first.startswith("0"):
        by_day, as_typed = _format_span(opens + noon, closes + noon), _format_span(opens, closes)
    else:
        return
    raise InvalidInputError(
        f"{text!r} in hours looks like 12-hour times: write {by_day!r} if you meant that, or {as_typed!r} if not"
    )


def _format_span(opens: int, closes: int) -> str:
    ends = (opens, closes if closes == DAY else closes % DAY)
    return "-".join(f"{seconds // _HOUR:02}:{seconds // 60 % 60:02}" for seconds in ends)


@lru_cache(maxsize=1_024)
def _days(typed: str) -> str:
    field = re.sub("[A-Za-z]+", lambda word: _DAY_NAMES.get(word[0].lower(), word[0]), _tidied(typed))
    try:
        if len(field.split()) == 1:
            return parse_new_cron(f"0 0 * * {field}").stored.split()[-1].lower()
    except InvalidInputError:
        pass  # raise the error below instead, since the parser's message describes a whole cron line
    raise InvalidInputError(
        f"days must be the weekday field of a cron line, such as 'mon-fri', 'sat,sun' or '*', not {typed!r:.80}"
    )


def _tidied(typed: str) -> str:
    """Replace every kind of dash with a hyphen, and remove the spaces around hyphens and commas."""
    return re.sub(" ?([-,]) ?", r"\1", " ".join(_DASHES.sub("-", typed).split()))
