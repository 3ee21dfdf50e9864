"""A library in an environment of its own, ready to be measured."""

from __future__ import annotations

import json
import os
import subprocess
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from server import Server
from worker import Worker

HERE = Path(__file__).resolve().parent


@dataclass(frozen=True)
class Contestant:
    """`python` is its environment's; `module` what its server loads, and then it speaks to that.

    `variant` tells an adapter that has several which one is wanted.
    """

    key: str
    adapter: str
    python: Path
    redis: str
    log: Path
    module: Path | None = None
    variant: str = ""

    def server(self, *options: str) -> Server:
        """A server for one measurement."""
        return Server(self.redis, *options, *(("--loadmodule", str(self.module)) if self.module else ()))

    def send(self, server: Server, way: str, count: int, first: int = 0, *times: float) -> dict[str, Any]:
        """What a program that sends so has to say; `way` is a function of `role.py`."""
        numbers = [str(each) for each in (count, first, *times)]
        words = self._words(way, *numbers)
        variables = self._variables(server.port) | {"BENCH_SERVER_PID": str(server.pid)}
        with self.log.open("ab") as log:
            done = subprocess.run(words, env=variables, stdout=subprocess.PIPE, stderr=log, check=False)
        if done.returncode:
            raise RuntimeError(f"{self.key} could not send: {self.log} says why")
        answer: dict[str, Any] = json.loads(done.stdout.splitlines()[-1])
        return answer

    def worker(self, port: int, concurrency: int, **variables: str) -> Worker:
        """A worker for the server on this port of the loopback."""
        return Worker(self._words("work", str(concurrency)), self._variables(port) | variables, self.log)

    def _words(self, role: str, *rest: str) -> list[str]:
        return [str(self.python), str(HERE / "role.py"), role, self.adapter, *rest]

    def _variables(self, port: int) -> dict[str, str]:
        """Not ours: a program may be started with variables that steer a library."""
        kept = {name: os.environ[name] for name in ("PATH", "HOME", "LANG", "TMPDIR") if name in os.environ}
        wire = "6" if self.module else "4"
        told = {"BENCH_URL": f"redis://127.0.0.1:{port}/0", "BENCH_WIRE": wire, "BENCH_VARIANT": self.variant}
        return {**kept, "PYTHONPATH": str(HERE), **told}
