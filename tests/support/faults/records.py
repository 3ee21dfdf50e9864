"""The values that the sweep and the simulation exchange."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum, auto
from typing import NamedTuple


class Fault(StrEnum):
    """What happens to one command. README.md describes each fault."""

    NO_REQUEST = auto()
    NO_REPLY = auto()
    SILENCE = auto()
    AWAY = auto()
    PAUSE = auto()
    LATE = auto()
    DIE_BEFORE = auto()
    DIE_AFTER = auto()
    OOM = auto()
    READONLY = auto()
    LOADING = auto()
    ID_WAITING = auto()
    ID_COMPLETED = auto()
    FALL_BACK_1 = auto()
    FALL_BACK_2 = auto()
    FALL_BACK_ALL = auto()
    FALL_BACK_AWAY = auto()
    FALL_BACK_QUEUE = auto()


TAKEN_ID = (Fault.ID_WAITING, Fault.ID_COMPLETED)
FALLBACKS = tuple(fault for fault in Fault if fault.startswith("fall_back"))


class Command(NamedTuple):
    number: int
    process: str
    name: str
    """The name of the script, or else of the plain command."""
    queue: str
    checksum: int
    """Covers the time, the sender and all bytes of this command and of every earlier one."""

    def __str__(self) -> str:
        return f"{self.process} {self.name} {self.queue}".rstrip()


@dataclass(frozen=True)
class Injection:
    """One fault at one command."""

    command: Command
    fault: Fault
    taken: tuple[str, str] | None = None
    """For a taken id, the queue and the id."""

    def __str__(self) -> str:
        return ":".join([str(self.command.number), self.fault, *(self.taken or ())])


@dataclass(frozen=True)
class Problem:
    text: str
    is_fatal: bool = False
    """Whether no entry of `accepted.py` may excuse the problem, as for a job that is lost or never ends."""


@dataclass(frozen=True)
class Request:
    scenario: str
    injection: Injection | None = None
    seed: int = 0
    wide: bool = False
    verbose: bool = False
    first: Injection | None = None
    """An earlier fault. Without `injection`, the run lists the faults to try after it."""
    replicas: bool = False
    """Whether every process has `replicas=1`."""

    @property
    def faults(self) -> list[Injection]:
        return [injection for injection in (self.first, self.injection) if injection]


@dataclass(frozen=True)
class Outcome:
    problems: tuple[Problem, ...]
    checksum: int = 0
    """The checksum of the last command."""
    injections: tuple[Injection, ...] = ()
    """After a run without an `injection`, the faults to try."""
    lost_writes: frozenset[str] = frozenset()
    """The names of the scripts and commands whose writes the server has lost."""
