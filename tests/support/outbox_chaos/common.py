"""Code that the three apps share. Their processes run in the run's folder, and write their records there."""

from __future__ import annotations

import itertools
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from echomq import current_job

SENDERS = 2
OPTIONS = {"max_attempts": 1_000, "backoff": 0.2, "patience": 0.2}
ORDERED = {"lane_by": "account", "lane_ordered": True}


def account_of(number: int) -> int | None:
    """Four fifths of the jobs go to ordered lanes. Each lane has one sender, so its commits are sequential."""
    return number % (23 * SENDERS) if number % 5 else None


class RollbackError(Exception):
    """Rolls back a transaction or a savepoint."""


def is_rolled_back(number: int) -> bool:
    return number % 3 == 0


def roll_back(number: int, *, savepoint: bool) -> None:
    """Roll back every third order. Half of those roll back only a savepoint, and the transaction commits."""
    if is_rolled_back(number) and (number % 4 < 2) == savepoint:
        raise RollbackError


def note(name: str, number: int) -> None:
    with Path(name).open("a") as file:
        file.write(f"{number}\n")


def noted(path: Path) -> list[int]:
    return list(map(int, path.read_text().split())) if path.exists() else []


def fail_some(number: int) -> None:
    """Make a tenth of the jobs run again after their commit."""
    if number % 10 == 1 and current_job().attempt == 1:
        raise RuntimeError("after the commit")


def send_forever(place: int, order: Callable[[int], object], ping: Callable[[], object], away: type[Exception]) -> None:
    """Begin each of this sender's transactions once, up to the allowed number. `away` is the database's error class."""
    begun = [number for number in noted(Path("began")) if number % SENDERS == place]
    for number in itertools.count(max(begun, default=place - SENDERS) + SENDERS, SENDERS):
        while number >= int(Path("allowed").read_text()):
            note(f"idle{place}", number)
            time.sleep(0.02)
        note("began", number)
        try:
            order(number)
        except RollbackError:
            pass
        except away:
            while not _works(ping, away):
                time.sleep(0.02)


def _works(ping: Callable[[], object], away: type[Exception]) -> bool:
    with suppress(away):
        ping()
        return True
    return False
