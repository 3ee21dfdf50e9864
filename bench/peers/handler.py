"""The job that every library runs, its arguments, and where they meet: shared by all adapters.

`ran` appends one record, the job's number and the time at which its function started, to the file that `$BENCH_RECORDS`
names. One write of 16 bytes is whole beside those of other threads and processes, and costs one to two microseconds.
"""

from __future__ import annotations

import os
import struct
import sys
import time
from pathlib import Path

URL = os.environ.get("BENCH_URL", "")
LENGTH = 100
"""Bytes of each job's argument."""

_pack = struct.Struct("<qd").pack
_now = time.time
_write = os.write
_records = os.open(os.environ["BENCH_RECORDS"], os.O_WRONLY | os.O_APPEND) if "BENCH_RECORDS" in os.environ else -1


def ran(argument: str) -> None:
    """The body of every job."""
    _write(_records, _pack(int(argument[:8]), _now()))


def note(number: int) -> None:
    """The same for a job that is given its number."""
    _write(_records, _pack(number, _now()))


def records() -> int:
    """How many records all processes have written so far."""
    return os.fstat(_records).st_size // len(_pack(0, 0))


def become(*command: str) -> None:
    """Replaces this process with a command of its environment.

    With `$BENCH_LAUNCHED`, it writes the time there, and the processor time that it has used so far.
    """
    name, *words = " ".join(command).split()
    program = str(Path(sys.executable).with_name(name))
    if path := os.environ.get("BENCH_LAUNCHED"):
        Path(path).write_text(f"{_now()} {time.process_time()}", encoding="ascii")
    os.execv(program, [program, *words])


def share_libpython() -> None:
    """Lets a program that embeds Python find this Python's shared library. cauli's launcher misses conda's."""
    os.environ["LD_LIBRARY_PATH"] = str(Path(sys.base_prefix, "lib"))


def argument(number: int) -> str:
    """What the job of this number is sent with."""
    return f"{number:08d}|".ljust(LENGTH, "x")
