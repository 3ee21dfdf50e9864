"""Counts the CPUs that this process may use, which in a container are fewer than the host has."""

from __future__ import annotations

import math
import os
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path, PurePosixPath
from typing import Final

_PROC_SELF: Final = Path("/proc/self")
_QUOTA_FILES: Final = {"cgroup2": ("cpu.max",), "cgroup": ("cpu.cfs_quota_us", "cpu.cfs_period_us")}
"""The files that hold the CPU quota and its period, by file system type. `max` or -1 means no quota."""


def usable_cpus() -> int:
    """Return how many CPUs this process may use, given its CPU affinity and its cgroups' quotas (rounded up)."""
    count: int = os.cpu_count() or 1
    if hasattr(os, "sched_getaffinity"):
        count = min(count, len(os.sched_getaffinity(0)))
    with suppress(OSError, ValueError):  # not Linux, or /proc is hidden
        for folder, names in _own_cgroups():
            with suppress(OSError, ValueError):
                quota, period = map(int, " ".join((folder / name).read_text() for name in names).split())
                if quota > 0 and period > 0:
                    count = min(count, math.ceil(quota / period))
    return count


def _own_cgroups() -> Iterator[tuple[Path, tuple[str, ...]]]:
    """Yield the directories of this process's cgroup and its ancestors, each with the names of its quota files."""
    paths: dict[str, PurePosixPath] = {}
    for line in _lines("cgroup"):
        _, controllers, path = line.split(":", 2)
        if not controllers or "cpu" in controllers.split(","):
            paths["cgroup" if controllers else "cgroup2"] = PurePosixPath(path)
    for line in _lines("mountinfo"):
        mount, _, system = line.partition(" - ")
        if (kind := system.partition(" ")[0]) in paths:
            root, point = map(_unescaped, mount.split(" ")[3:5])
            # A container often mounts only its own part of the cgroup tree. If the process's cgroup path is not inside
            # the mounted part, use the mount point itself.
            inside = paths[kind].relative_to(root) if paths[kind].is_relative_to(root) else PurePosixPath()
            for cgroup in (inside, *inside.parents):
                yield Path(point, cgroup), _QUOTA_FILES[kind]


def _lines(name: str) -> list[str]:
    return os.fsdecode((_PROC_SELF / name).read_bytes()).splitlines()


def _unescaped(path: str) -> str:
    return re.sub(r"\\([0-7]{3})", lambda octal: chr(int(octal[1], 8)), path)
