"""Starts a server and the simulation's process, both on one frozen clock, and runs scenarios there."""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from multiprocessing.connection import Connection, Pipe
from pathlib import Path

from support.faults.records import Outcome, Request
from support.frozen_clock import FrozenClock
from support.servers import Kind

_TESTS = Path(__file__).parents[2]
_ORDERED_HASHES = ("--hash-max-listpack-value", "1mb")
"""Keeps a hash's fields in insertion order. A hash table's order differs between server processes."""


class Simulator:
    """Runs one scenario at a time."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self.scenarios: list[str] = connection.recv()

    def run(self, request: Request) -> Outcome:
        self._connection.send(request)
        return self._connection.recv()


@contextmanager
def start_simulator(core: int | None = None) -> Iterator[Simulator]:
    """With `core`, pin the server and the simulation to that core. They take turns, so one core is faster than two."""
    with tempfile.TemporaryDirectory() as folder:
        clock = FrozenClock(Path(folder))
        ours, theirs = Pipe()
        path = os.pathsep.join(filter(None, [os.environ.get("PYTHONPATH"), str(_TESTS)]))
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("ECHOMQ_")}
        with (
            clock.server(Kind.REDIS, module=False, options=_ORDERED_HASHES) as server,
            subprocess.Popen(
                [sys.executable, "-m", "support.faults.simulation", server.socket_path, str(theirs.fileno())],
                env=inherited | clock.environment | {"PYTHONHASHSEED": "0", "PYTHONPATH": path, "TZ": "UTC"},
                pass_fds=[theirs.fileno()],
            ) as process,
            ours,  # closing the pipe ends the process
        ):
            theirs.close()
            if core is not None:
                os.sched_setaffinity(server.pid, {core})
                os.sched_setaffinity(process.pid, {core})
            yield Simulator(ours)
