"""Looks up time zones by name or object, suggests names for an unknown zone, and compares zones by their offsets."""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from functools import lru_cache
from itertools import takewhile
from operator import eq
from typing import Final

from echomq.identity.errors import InvalidInputError
from echomq.timetables.wall_clock import next_clock_change, offset_at
from echomq.timetables.zone_data import PASSING_ERRORS, newer_zone

_NO_ZONES: Final = frozenset({"localtime", "posixrules", "Factory"})
_COMPARED_YEARS: Final = (2025, 2065)
_OFFSET: Final = re.compile(r"(?:UTC|GMT)? *([+-]) *([0-9]{1,2})(?::?([0-5][0-9]))?")
_ABBREVIATIONS: Final = {
    "UTC": "Z",
    "America/Los_Angeles": "PST PDT PT PACIFIC",
    "America/Denver": "MST MDT MT MOUNTAIN",
    "America/Chicago": "CST CDT CT CENTRAL",
    "America/New_York": "EST EDT ET EASTERN",
    "America/Halifax": "AST ADT",
    "America/Sao_Paulo": "BRT",
    "America/Argentina/Buenos_Aires": "ART",
    "Europe/London": "BST",
    "Europe/Berlin": "CET CEST MEZ MESZ",
    "Europe/Athens": "EET EEST",
    "Europe/Lisbon": "WET WEST",
    "Europe/Moscow": "MSK",
    "Asia/Kolkata": "IST",
    "Asia/Jerusalem": "IST IDT",
    "Europe/Dublin": "IST",
    "Asia/Dubai": "GST",
    "Asia/Bangkok": "ICT",
    "Asia/Shanghai": "CST",
    "Asia/Singapore": "SGT",
    "Australia/Sydney": "AEST AEDT",
    "Pacific/Auckland": "NZST NZDT",
}
"""The zones that common abbreviations most likely mean. Other abbreviations are looked up in the zone data."""


class UnreadableZoneError(InvalidInputError):
    """The process could not read a zone's data just now, as when it has no free file. A later call reads it again."""


def zone(name: str) -> tzinfo:
    """Look up an IANA time zone in the newest data. An unknown name raises `InvalidInputError` with suggestions."""
    try:
        if (found := _zone(name)) is None:
            raise InvalidInputError(_unknown_zone_message(name))
        return found if found is UTC else newer_zone(name) or found
    except OSError as error:
        raise UnreadableZoneError(f"could not read the time zone {name!r:.80}: {error.strerror}") from error


def local_time(at: datetime, name: str) -> datetime:
    """Convert a datetime for the program: to its own `ZoneInfo`, or to a fixed offset where that is outdated."""
    local, own = at.astimezone(zone(name)), at.astimezone(_zone(name))
    return own if own.utcoffset() == local.utcoffset() else at.astimezone(timezone(local.utcoffset() or timedelta()))


def is_zone(name: str) -> bool:
    """Return whether the name is that of a zone which the process can read now."""
    try:
        return _zone(name) is not None
    except OSError:
        return False


def zone_name(tz: object) -> str:
    """Validate a `tz=` option, which is an IANA name or a zone object that has one, and return the name."""
    name = tz
    if isinstance(tz, tzinfo):
        name = getattr(tz, "key", None) or getattr(tz, "zone", None)  # zoneinfo, pytz
        if name is None and (offset := tz.utcoffset(None)) is not None:
            if offset:
                # Reject a fixed offset other than UTC. It often comes from datetime.now().astimezone(), which drops the
                # host's daylight saving rules.
                raise InvalidInputError(_offset_message(tz, offset))
            name = "UTC"
    if not isinstance(name, str):
        raise InvalidInputError(
            "tz must be the IANA name of a zone, such as 'Europe/Berlin', or a ZoneInfo, "
            f"not {type(tz).__name__}: {tz!r:.80}"
        )
    if not is_zone(name):  # unlike `zone`, this doesn't load `tzdata` into a program without schedules
        zone(name)
    return name


def windows_zone(name: str) -> str | None:
    """Return the IANA name for a Windows zone name such as `Pacific Standard Time`, using the Unicode CLDR table."""
    if is_zone(name):
        return None
    from tzlocal.windows_tz import win_tz

    return next((iana for windows, iana in win_tz.items() if windows.lower() == name.lower()), None)


@lru_cache(maxsize=1_024)
def offsets_of(tz: tzinfo) -> tuple[tuple[int, int], ...]:
    """Return a zone's UTC offsets during `_COMPARED_YEARS`, as (instant when the offset starts, offset) pairs."""
    first, last = (int(datetime(year, 1, 1, tzinfo=UTC).timestamp()) for year in _COMPARED_YEARS)
    changes = [first]
    while (at := next_clock_change(tz, changes[-1], last)) is not None:
        changes.append(at)
    return tuple((at, offset_at(tz, at)) for at in changes)


@lru_cache(maxsize=1_024)
def _zone(name: str) -> tzinfo | None:
    """Return Python's zone, or None if there is none. A passing trouble raises `OSError`, so that it isn't cached."""
    if name == "UTC":
        return UTC
    from zoneinfo import ZoneInfo

    # No zone has a long name, and Python 3.15 takes many seconds to look for one with thousands of folders.
    if len(name) > 255 or name in _NO_ZONES or name.startswith(("posix/", "right/")):
        return None
    try:
        return ZoneInfo(name)
    except (KeyError, ValueError, OSError, TypeError, RecursionError) as error:  # zoneinfo imports folders as packages
        if isinstance(error, OSError) and error.errno in PASSING_ERRORS:
            raise
        return None


@lru_cache(maxsize=1)
def _known_zones() -> tuple[str, ...]:
    from zoneinfo import available_timezones

    return tuple(sorted(name for name in available_timezones() if _zone(name) is not None))


def _city_clocks() -> list[tuple[str, datetime]]:
    """Return (zone name, datetime) pairs for every city zone, one in January and one in July of this year."""
    year = datetime.now(UTC).year
    cities = [name for name in _known_zones() if "/" in name and not name.startswith("Etc/")]
    return [(name, datetime(year, month, 15, tzinfo=_zone(name))) for name in cities for month in (1, 7)]


def _offset_message(given: object, offset: timedelta) -> str:
    problem = f"tz {given!r:.80} is an offset, not an IANA time zone: name a city"
    hours, rest = divmod(offset, timedelta(hours=1))
    if not offset:
        return f"{problem}, or write 'UTC'"
    if not rest and _zone(fixed := f"Etc/GMT{-hours:+d}"):
        return f"{problem}, as in 'Europe/Berlin', or write {fixed!r} for this offset all year (its sign is reversed)"
    cities = list(dict.fromkeys(name for name, clock in _city_clocks() if clock.utcoffset() == offset))
    return f"{problem}, as in {', '.join(cities[:4]) or 'Europe/Berlin'}"


@lru_cache(maxsize=64)
def _unknown_zone_message(name: str) -> str:
    known = {zone_id.lower(): zone_id for zone_id in _known_zones()}
    if not known:
        return f"tz {name!r:.80} cannot be looked up: this machine has no time-zone data; pip install tzdata"
    word = name.strip()[:80].upper()
    if match := _OFFSET.fullmatch(word):
        offset = timedelta(hours=int(match[2]), minutes=int(match[3] or 0))
        return _offset_message(name, offset if match[1] == "+" else -offset)
    if iana := windows_zone(name.strip()):
        return f"tz {name!r:.80} is a Windows time zone name, not an IANA time zone: write {iana!r}"
    asked = word.lower().replace(" ", "_")
    near = (
        [city for city, words in _ABBREVIATIONS.items() if word in words.split()]
        or [zone_id for key, zone_id in known.items() if key.rsplit("/", 1)[-1] == asked.rsplit("/", 1)[-1]]
        or [city for city, clock in _city_clocks() if clock.tzname() == word]
        or [zone_id for key, zone_id in known.items() if _is_typo(asked, key)]
    )
    if not near:
        return f"tz {name!r:.80} is not an IANA time zone: name the largest city in your zone, as in 'Europe/Berlin'"
    return f"tz {name!r:.80} is not an IANA time zone; nearest: {', '.join(list(dict.fromkeys(near))[:4])}"


def _is_typo(asked: str, key: str) -> bool:
    """Whether `asked` is one typo away from a city's zone. Looser matching would suggest zones that are hours apart."""
    if "/" not in key or key.startswith("etc/"):
        return False
    if "/" not in asked and len(asked) < len(key) - 1:
        key = key.rsplit("/", 1)[1]
    if len(asked.rsplit("/", 1)[-1]) < 4:
        return False
    same = len(list(takewhile(bool, map(eq, asked, key, strict=False))))
    left, right = asked[same:], key[same:]
    return left[1:] in (right, right[1:]) or left == right[1:] or left == right[1::-1] + right[2:]
