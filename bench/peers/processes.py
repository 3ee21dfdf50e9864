"""Processor time and memory of processes, as Linux tells them."""

from __future__ import annotations

import ctypes
import os
from pathlib import Path

TICKS = os.sysconf("SC_CLK_TCK")
PAGE = os.sysconf("SC_PAGE_SIZE")


def adopt() -> None:
    """Makes this process the parent of those below it whose own has ended, so that it can wait for them."""
    set_child_subreaper = 36
    ctypes.CDLL(None).prctl(set_child_subreaper, 1, 0, 0, 0)


def family(root: int) -> list[int]:
    """A process and all that come from it."""
    children: dict[int, list[int]] = {}
    for path in Path("/proc").glob("[0-9]*/stat"):
        try:
            parent = int(path.read_text().rpartition(")")[2].split()[1])
        except OSError:  # it has ended
            continue
        children.setdefault(parent, []).append(int(path.parent.name))
    found = [root]
    for pid in found:
        found += children.get(pid, [])
    return found


def worked(root: int) -> float:
    """Seconds of processor time that a process and all that come from it have had, threads that ended excluded."""
    nanoseconds = 0
    for pid in family(root):
        for path in Path(f"/proc/{pid}/task").glob("*/schedstat"):
            try:
                nanoseconds += int(path.read_text().split()[0])
            except OSError:
                continue
    return nanoseconds / 1e9


def worked_in_all(root: int) -> float:
    """The same with all that has ended, to a hundredth of a second."""
    ticks = 0
    for pid in family(root):
        try:
            ticks += sum(map(int, Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:15]))
        except OSError:
            continue
    return ticks / TICKS


def resident(root: int) -> int:
    """Bytes of memory that a process and all that come from it hold."""
    return sum(int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * PAGE for pid in family(root))


def proportional(root: int) -> int:
    """The same with each shared page divided among the processes that share it (PSS)."""
    totals = (Path(f"/proc/{pid}/smaps_rollup").read_text() for pid in family(root))
    return sum(int(total.partition("\nPss:")[2].split()[0]) * 1_024 for total in totals)


def busy() -> float:
    """Seconds of processor time that the whole machine has worked."""
    times = [int(each) for each in Path("/proc/stat").read_text().split("\n", 1)[0].split()[1:]]
    return sum(times[:3] + times[5:7]) / TICKS
