"""Runs Python programs and `echomq worker` as subprocesses, and captures their output."""

from __future__ import annotations

import faulthandler
import os
import queue as queues
import re
import signal
import subprocess
import sys
import threading
import time
import warnings
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from pathlib import Path

import echomq
from echomq.app.app_loader import Address
from echomq.worker.lifecycle.preload import preloaded
from support.embedded import alive
from support.forked_programs import ForkedProgram, may_fork
from support.machine_load import stretched
from support.servers import Server, wait_until

SOURCE = str(Path(echomq.__file__).parents[1])

PATIENT_SOURCE = os.pathsep.join([SOURCE, str(Path(__file__).parent / "programs" / "patient")])
"""A `PYTHONPATH` with which a process and its children have longer limits for connecting and stopping."""

PRELOAD = "ECHOMQ_TEST_PRELOAD"
"""While this variable is set, every `echomq worker` that a `Process` starts has `--preload`, unless it reloads."""

NOTING = """
import asyncio, os, sys, time
from datetime import timedelta
from pathlib import Path
from echomq import EchoMQ

mq = EchoMQ(os.environ["ECHOMQ_URL"], default_queue=os.environ["QUEUE"])
here = Path(__file__).parent

def note(what, number):
    with (here / what).open("a") as file:
        file.write(f"{number} {os.getpid()}\\n")
"""
"""The start of a tasks module whose jobs record, in files next to it, which process ran them."""


def noted(path: Path) -> list[tuple[int, int]]:
    """Return the job numbers and pids that `note` wrote to a file."""
    lines = path.read_text().splitlines() if path.exists() else []
    return [(int(number), int(pid)) for number, pid in map(str.split, lines)]


def preloaded_if_asked(target: str) -> AbstractContextManager[object]:
    """If `PRELOAD` is set, make the workers in pytest's own process fork their job processes from a template."""
    if not os.environ.get(PRELOAD):
        return nullcontext()
    faulthandler.cancel_dump_traceback_later()  # at its exit, a fork would wait for the watchdog's thread forever
    warnings.filterwarnings("ignore", "This process .* is multi-threaded")  # pytest restores the filters after the test
    return preloaded(Address(target))


def python(*args: str, folder: Path | None = None, **environment: str) -> subprocess.CompletedProcess[str]:
    """Run Python to completion in `folder`, with the package under test on its path."""
    return subprocess.run(
        [sys.executable, *args],
        cwd=folder,
        env=os.environ | {"PYTHONPATH": SOURCE} | environment,
        capture_output=True,
        text=True,
        timeout=stretched(50),
        check=False,
    )


def forked_python(*args: str, folder: Path | None = None, **environment: str) -> subprocess.CompletedProcess[str]:
    """Like `python` for a module or a script, but quicker, because EchoMQ is already imported."""
    if not may_fork():
        return python(*args, folder=folder, **environment)
    return ForkedProgram(args, folder, os.environ | {"PYTHONPATH": SOURCE} | environment).run(stretched(50))


def cli(*args: str, folder: Path | None = None, **environment: str) -> subprocess.CompletedProcess[str]:
    """Run the `echomq` command to completion."""
    return forked_python("-m", "echomq.cli", *args, folder=folder, **environment)


class Process:
    """`echomq worker tasks:mq` in `folder` with `tasks` in its `tasks.py`; or another `command`."""

    def __init__(
        self,
        folder: Path,
        tasks: str,
        server: Server,
        queue: str,
        *options: str,
        url: str | None = None,
        home: str = "",
        command: tuple[str, ...] = ("-m", "echomq.cli", "worker", "tasks:mq"),
        python_path: str = PATIENT_SOURCE,
    ) -> None:
        (folder / "tasks.py").write_text(tasks)
        if os.environ.get(PRELOAD) and {"worker", "echomq_worker"} & {*command} and "--reload" not in options:
            options = (*options, "--preload")
        environment = {"ECHOMQ_URL": server.url if url is None else url, "QUEUE": queue, "PYTHONPATH": python_path}
        environment = os.environ | environment | ({"ECHOMQ_HOME": home} if home else {})
        words, pipe = [*command, *options], subprocess.PIPE
        # `--preload` forks the worker as it is after its own imports, so such a worker is never a fork itself.
        if words[:2] == ["-m", "echomq.cli"] and "--preload" not in words and may_fork():
            self.process = ForkedProgram(words, folder, environment)
        else:
            self.process = subprocess.Popen(
                [sys.executable, *words], cwd=folder, env=environment, stdout=pipe, stderr=pipe, text=True
            )
        self.lines: queues.Queue[str] = queues.Queue()
        self.log = ""
        self._readers = [threading.Thread(target=read, daemon=True) for read in (self._read_out, self._read_log)]
        for reader in self._readers:
            reader.start()

    def _read_out(self) -> None:
        assert self.process.stdout is not None
        for line in self.process.stdout:
            self.lines.put(line.strip())

    def _read_log(self) -> None:
        assert self.process.stderr is not None
        for line in self.process.stderr:
            self.log += line

    def line(self) -> str:
        """The next line on its stdout."""
        try:
            return self.lines.get(timeout=stretched(30))
        except queues.Empty:
            raise AssertionError(f"it says nothing more:\n{self.log}") from None

    def expect(self, line: str) -> None:
        assert self.line() == line, self.log

    def wait_for_log(self, text: str) -> None:
        """Wait until `log` has this text. It lags behind the process until `wait` has returned."""
        wait_until(lambda: text in self.log, what=f"{text!r} in the log")

    def signal(self, number: int) -> None:
        self.process.send_signal(number)

    def signal_again(self, number: int) -> None:
        """Repeat a signal that the process has logged, late enough not to be a duplicate."""
        time.sleep(0.55)  # the rule is about time; a busy machine only makes the gap longer
        self.signal(number)

    def workers(self) -> list[int]:
        """Return the worker pids from the supervisor's log."""
        return [int(pid) for pid in re.findall(r"worker \d+ is process (\d+)", self.log)]

    def templates(self) -> list[int]:
        """Return the pids of the templates of `--preload` from the log."""
        return [int(pid) for pid in re.findall(r"from the template, process (\d+)", self.log)]

    def wait(self, seconds: float = 30) -> int:
        code = self.process.wait(stretched(seconds))
        for reader in self._readers:
            reader.join()
        return code

    def close(self) -> None:
        self.process.kill()
        self.wait()
        for stream in (self.process.stdout, self.process.stderr):
            if stream is not None:
                stream.close()


Start = Callable[..., Process]


@contextmanager
def starting(folder: Path, tasks: str, server: Server, queue: str, second: signal.Signals) -> Iterator[Start]:
    """Yield a function that starts workers. On exit, signal each twice and check that no process is left."""

    def start(*options: str, tasks: str = tasks) -> Process:
        process = Process(folder, tasks, server, queue, *options)
        stack.callback(stop, process)
        return process

    def stop(process: Process) -> None:
        process.signal(signal.SIGTERM)
        process.signal(second)
        try:
            process.wait()
        finally:
            process.close()
            print(process.log)  # shown when the test has failed
        assert not any(map(alive, process.workers()))
        wait_until(lambda: not any(map(alive, process.templates())), what="the end of the template")

    with ExitStack() as stack:
        yield start
