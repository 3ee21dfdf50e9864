"""The journal: one file in which producers, workers and the nemesis record events, one JSON line each."""

from __future__ import annotations

import json
import os
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

Event = dict[str, Any]


def label(job_id: str, queue: str) -> str:
    """Return a job's identifier in the journal. It includes the queue, since ids are unique only within a queue."""
    return f"{job_id} in {queue}"


def label_of(job: Any) -> str:
    """The label of a handle or of a running job."""
    return label(job.id, job.queue)


class Journal:
    def __init__(self, folder: Path) -> None:
        self._path = folder / "journal.jsonl"
        self.burst_wanted = folder / "burst wanted"
        """The nemesis creates this file. The producer that removes it sends a burst."""

    def write(self, what: str, **facts: object) -> None:
        """Append an event, in one write. The line break comes first, to end a line that a kill has cut short."""
        event = {"at": time.time(), "clock": time.strftime("%T"), "pid": os.getpid(), "what": what} | facts
        with self._path.open("ab", buffering=0) as file:
            file.write(f"\n{json.dumps(event, default=str)}".encode())

    def wait_for(self, wanted: Callable[[Event], bool], give_up: Callable[[], bool]) -> bool:
        """Wait for a new event that is `wanted`, and return whether one came."""
        with self._path.open() as file:
            file.seek(0, os.SEEK_END)
            while not give_up():
                if any(wanted(json.loads(line)) for line in file if line[0] == "{" and line.rstrip()[-1] == "}"):
                    return True
                time.sleep(0.001)  # polling
        return False

    def read(self) -> list[Event]:
        """Return all completely written events so far."""
        return [json.loads(line) for line in self._path.read_text().splitlines() if line.endswith("}")]
