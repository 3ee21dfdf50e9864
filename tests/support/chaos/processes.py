"""The workers and producers of a chaos run, each a process with a log of its own."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

from support.chaos.journal import Journal

QUEUES = ("main", "lanes", "parents", "children", "ticks", "apart", "bursts")
BATCH_QUEUES = ("batches", "batches-apart")
WORKERS = {"worker-1": 4, "worker-2": 8, "worker-3": 15}
"""Each worker's lease in seconds. It also serves a queue of its own name."""
PRODUCERS = ("blocking", "awaited")

_PROGRAM = "import sys; from support.chaos.workload import main; main(sys.argv[1])"


class AppProcess:
    """A worker or producer process. An unexpected exit is recorded as a crash."""

    def __init__(self, name: str, folder: Path, environment: Mapping[str, str], process_group: int) -> None:
        self.name, self._folder, self._process_group = name, folder, process_group
        self._environment = os.environ | environment | {"PYTHONPATH": os.pathsep.join(sys.path), "CHAOS_NAME": name}
        self._environment.pop("PYTHONDONTWRITEBYTECODE", None)  # or every new job process compiles its imports again
        self._journal = Journal(folder)
        self._starts = 0
        self.start()

    def __repr__(self) -> str:
        return f"{self.name} ({self._process.pid})"

    def start(self) -> None:
        self._starts += 1
        with (self._folder / f"{self.name}.log").open("ab") as log:
            self._process = subprocess.Popen(
                [sys.executable, "-X", "faulthandler", "-c", _PROGRAM, self.name],
                env=self._environment | {"CHAOS_SEED": f"{self._environment['CHAOS_SEED']} {self.name} {self._starts}"},
                cwd=self._folder,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                process_group=self._process_group,
            )

    @property
    def running(self) -> bool:
        return self._process.poll() is None

    def send_signal(self, number: int) -> None:
        self._process.send_signal(number)

    def end(self, number: int = signal.SIGKILL, *, seconds: float = 90) -> None:
        """Signal the process and wait for it to exit. If it hangs, dump each thread's stack to its log."""
        ended_alone = self.name in WORKERS and not self.running
        self.send_signal(number)
        try:
            if (code := self._process.wait(seconds)) not in (0, -number) or ended_alone:
                self._journal.write("crashed", text=f"{self} ended with {code}")
        except subprocess.TimeoutExpired:
            self._journal.write("stuck", text=f"{self} does not end")
            self.send_signal(signal.SIGABRT)
            self._process.wait()
