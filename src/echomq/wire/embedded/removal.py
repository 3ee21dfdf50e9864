"""Stops the embedded server of a temporary folder, and removes that folder."""

from __future__ import annotations

import os
import shutil
import signal
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

from echomq.wire.embedded.foreground import status

_STOP_S: Final = 10.0
_POLL_S: Final = 0.002


def stop_and_remove(home: Path) -> None:
    """Stop the server in `home`, even if it has users, and delete the folder with all its jobs."""
    deadline = time.monotonic() + _STOP_S
    signalled = False
    while (seen := status(home)).supervised and time.monotonic() < deadline:
        if not signalled and seen.supervisor_pid is not None:
            signalled = True
            with suppress(OSError):
                os.kill(seen.supervisor_pid, signal.SIGTERM)
        time.sleep(_POLL_S)  # the supervisor is detached, so it must be polled
    shutil.rmtree(home, ignore_errors=True)
