"""A real server whose clock is set by the test, for scripts and commands alike."""

from __future__ import annotations

import mmap
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any

from support.requirements import require_compiler, require_linux
from support.servers import Kind, Server, wait_until

_SOURCE = Path(__file__).with_name("clock.c")


class FrozenClock:
    """Fixes the time of every server started with its `environment`."""

    def __init__(self, folder: Path) -> None:
        library, file = folder / "clock.so", folder / "clock"
        require_linux("LD_PRELOAD")
        words = ("-O2", "-Wall", "-Wextra", "-Werror", "-shared", "-fPIC", "-o", str(library), str(_SOURCE), "-ldl")
        subprocess.run((*require_compiler(), *words), check=True)
        file.write_bytes(bytes(8))
        with file.open("r+b") as opened:
            self._page = mmap.mmap(opened.fileno(), 8)
        self.environment = {"LD_PRELOAD": str(library), "ECHOMQ_CLOCK": str(file)}

    def set(self, now_ms: int) -> None:
        """Set the time, in Unix ms."""
        self._page[:] = (now_ms * 1000).to_bytes(8, "little")

    def move(self, now_ms: int, server_now_ms: Callable[[], int]) -> None:
        """Set the time of a running server, and wait until it has taken effect. Valkey caches it for a millisecond."""
        self.set(now_ms)
        wait_until(lambda: server_now_ms() == now_ms, what="the server's new time")

    def server(self, kind: Kind, **settings: Any) -> Server:
        """Return an unstarted server on this clock, configured so that jumps in time trigger no timeout."""
        options = ("--repl-timeout", "2000000000", "--repl-diskless-sync-delay", "0", *settings.pop("options", ()))
        return Server(kind, options=options, environment=self.environment, **settings)
