"""Runs a Python program in a fork of a template, behind the part of `subprocess.Popen` that the tests use."""

from __future__ import annotations

import atexit
import os
import pickle
import select
import signal
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from functools import cache
from pathlib import Path

from echomq.worker.child_processes.template import Template
from support.templates import start_template

FRESH = "ECHOMQ_TEST_FRESH"
"""While this variable is set, every program is a fresh interpreter."""

_READ_AT_START = ("PYTHON", "LANG", "LC_", "LD_", "TZ")
"""The prefixes of the variables that a process reads when it starts. Each setting of them needs its own template."""


def may_fork() -> bool:
    return sys.platform == "linux" and not os.environ.get(FRESH)


@cache
def _template(**environment: str) -> Template:
    held = ExitStack()
    atexit.register(held.close)
    return held.enter_context(start_template("programs", environment))


class ForkedProgram:
    """`python -m MODULE ...` or `python SCRIPT ...`. It has no input, and `stdout` and `stderr` are pipes for text."""

    def __init__(self, words: Sequence[str], folder: Path | None, environment: Mapping[str, str]) -> None:
        self.args = list(words)
        self.returncode: int | None = None
        template = _template(**{name: environment[name] for name in environment if name.startswith(_READ_AT_START)})
        readers, writers = zip(os.pipe(), os.pipe(), strict=True)
        self.stdout, self.stderr = map(open, readers)
        with tempfile.TemporaryFile(buffering=0) as request:
            pickle.dump((self.args, folder or Path.cwd(), dict(environment)), request)
            request.seek(0)
            self._fork = template.fork(signal.SIGTERM, [request.fileno(), *writers])
        for writer in writers:
            os.close(writer)
        self.pid = self._fork.pid

    def run(self, timeout: float) -> subprocess.CompletedProcess[str]:
        """Wait for the program's end and output, as `subprocess.run` does."""
        with self.stdout, self.stderr, ThreadPoolExecutor(2) as readers:
            output = [readers.submit(stream.read) for stream in (self.stdout, self.stderr)]
            try:
                self.wait(timeout)
            finally:
                self.kill()
        return subprocess.CompletedProcess(self.args, self.wait(), *(text.result() for text in output))

    def wait(self, timeout: float | None = None) -> int:
        if self.returncode is None:
            status = select.poll()
            status.register(self._fork._status, select.POLLIN)
            if not status.poll(timeout and timeout * 1_000):
                raise subprocess.TimeoutExpired(self.args, timeout)
            self.returncode = self._fork.wait()
        return self.returncode

    def poll(self) -> int | None:
        with suppress(subprocess.TimeoutExpired):
            self.wait(0)
        return self.returncode

    def send_signal(self, number: int) -> None:
        if self.poll() is None:  # the template keeps the pid from being reused until `wait` has returned
            os.kill(self.pid, number)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)
