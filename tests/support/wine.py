"""Runs Windows programs under Wine, in the environment that `.ci/windows` has made."""

from __future__ import annotations

import os
import pty
import subprocess
import threading
from contextlib import suppress
from pathlib import Path

from support.machine_load import stretched
from support.servers import wait_until
from support.subprocesses import SOURCE

SCRIPTS = Path(__file__).parents[2] / "build" / "windows" / "env" / "Scripts"


class Program:
    """`python` or `echomq` with its output in a pipe. With `console`, its input is a terminal that takes Ctrl-C."""

    def __init__(self, name: str, *words: str, folder: Path, console: bool = False, **environment: str) -> None:
        self._keyboard, terminal = pty.openpty()
        self.process = subprocess.Popen(
            [*(("setsid", "--ctty") if console else ()), "wine", str(SCRIPTS / f"{name}.exe"), *words],
            cwd=folder,
            env=os.environ | {"PYTHONPATH": f"Z:{SOURCE}"} | environment,
            stdin=terminal if console else subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
        )
        os.close(terminal)
        self._bytes = b""
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def _read(self) -> None:
        assert self.process.stdout is not None
        with self.process.stdout as stream:
            for line in stream:
                self._bytes += line

    @property
    def output(self) -> str:
        return self._bytes.decode(errors="replace").replace("\r\n", "\n")

    def says(self, text: str, times: int = 1) -> None:
        wait_until(lambda: self.output.count(text) >= times or not self._reader.is_alive(), what=text)
        assert self.output.count(text) >= times

    def press_ctrl_c(self) -> None:
        os.write(self._keyboard, b"\x03")

    def wait(self, code: int | None = 0) -> str:
        """Wait until the program and all processes that share its pipe exit. Check the code and return the output."""
        ended_with = self.process.wait(stretched(100))
        wait_until(lambda: not self._reader.is_alive(), what="the end of its child processes")
        assert code in (None, ended_with), self.output
        return self.output

    def close(self) -> None:
        self.process.kill()
        self.process.wait()
        with suppress(OSError):
            os.close(self._keyboard)
        print(self.output)  # shown when the test has failed
