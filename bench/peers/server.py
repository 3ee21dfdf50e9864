"""A Redis server for one measurement, on a free port of the loopback, without persistence."""

from __future__ import annotations

import shutil
import socket
import subprocess
import tempfile
import time
from types import TracebackType


def free_port() -> int:
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return int(probe.getsockname()[1])


class Server:
    """`with Server(program, "--loadmodule", path) as server:`"""

    def __init__(self, program: str, *options: str) -> None:
        self._program = program
        self._options = options

    def __enter__(self) -> Server:
        self._folder = tempfile.mkdtemp(prefix="emqb-")
        for _ in range(5):  # another program may take the port first
            self.port = free_port()
            if self._start():
                return self
        shutil.rmtree(self._folder)
        raise RuntimeError(f"{self._program} {' '.join(self._options)} does not start: it says why by hand")

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._connection.close()
        self._process.kill()
        self._process.wait()
        shutil.rmtree(self._folder)

    @property
    def pid(self) -> int:
        return self._process.pid

    def used_memory(self) -> int:
        """Bytes."""
        return int(self._info("memory")["used_memory"])

    def commands(self) -> int:
        """Commands so far, including those inside scripts and the harness's own."""
        return int(self._info("stats")["total_commands_processed"])

    def appended(self) -> int:
        """Bytes in the append-only file."""
        return int(self._info("persistence")["aof_current_size"])

    def expiring(self) -> int:
        """Keys that have a time to live."""
        counts = self._info("keyspace").get("db0", "expires=0")
        return int(counts.partition("expires=")[2].partition(",")[0])

    def _start(self) -> bool:
        """Whether our own process answers on the port."""
        words = ["--port", str(self.port), "--bind", "127.0.0.1", "--dir", self._folder, "--save", "", *self._options]
        self._process = subprocess.Popen([self._program, *words], stdout=subprocess.DEVNULL)
        while self._process.poll() is None:
            try:
                self._connection = socket.create_connection(("127.0.0.1", self.port), timeout=10)
            except ConnectionRefusedError:
                time.sleep(0.01)
                continue
            if self._info("server")["process_id"] == str(self._process.pid):
                return True
            self._connection.close()
            self._process.kill()
            self._process.wait()
        return False

    def _info(self, section: str) -> dict[str, str]:
        self._connection.sendall(f"INFO {section}\r\n".encode())
        with self._connection.makefile("rb") as answer:
            text = answer.read(int(answer.readline()[1:]) + 2).decode()
        return dict(line.split(":", 1) for line in text.split("\r\n") if ":" in line)
