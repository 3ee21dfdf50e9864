"""A worker of a library, as a process of its own, and the record of what it has run."""

from __future__ import annotations

import os
import signal
import struct
import subprocess
import tempfile
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from types import TracebackType
from typing import NamedTuple

from processes import family

RECORD = struct.Struct("<qd")


class Execution(NamedTuple):
    """One run of a job: its number, and when its function started, in seconds since 1970."""

    number: int
    at: float


class Worker:
    """`with Worker(words, variables) as worker:` killed at the end, with all processes that it has started."""

    def __init__(self, words: Sequence[str], variables: Mapping[str, str], log: Path) -> None:
        self._words, self._variables, self._log = words, variables, log

    def __enter__(self) -> Worker:
        handle, name = tempfile.mkstemp(prefix="emqb-")
        os.close(handle)
        self._records = Path(name)
        variables = {**self._variables, "BENCH_RECORDS": name}
        with self._log.open("ab") as log:
            self._process = subprocess.Popen(
                self._words, env=variables, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
            )
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.kill()
        self._records.unlink()

    def kill(self) -> None:
        """Send SIGKILL to the worker and to all processes that it has started. Its records stay readable."""
        if self._process.returncode is not None:
            return
        _, *others = family(self._process.pid)
        self._process.kill()
        self._process.wait()
        for pid in others:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
            with suppress(ChildProcessError):  # it is ours now, if `adopt` was called
                os.waitpid(pid, 0)

    @property
    def pid(self) -> int:
        return self._process.pid

    def count(self) -> int:
        """Executions so far."""
        return self._records.stat().st_size // RECORD.size

    def reach(self, count: int, patience: float = 20) -> bool:
        """Waits for so many executions; false when there was no new one for `patience` seconds."""
        seen, since = -1, time.monotonic()
        while (now := self.count()) < count:
            if now != seen:
                seen, since = now, time.monotonic()
            elif time.monotonic() > since + patience:
                return False
            if self._process.poll() is not None:
                raise RuntimeError(f"the worker ended: {self._log} may say why")
            time.sleep(0.02)  # the records have the times
        return True

    def executions(self) -> list[Execution]:
        return [Execution(*each) for each in RECORD.iter_unpack(self._records.read_bytes())]


def faults(executions: Sequence[Execution], numbers: range) -> dict[str, float]:
    """How many of the jobs never ran, and how many runs were one too many."""
    runs = Counter(each.number for each in executions if each.number in numbers)
    return {"lost": len(numbers) - len(runs), "repeated": runs.total() - len(runs)}
