"""The message for a start that timed out names the likely cause, from what the folder records about its supervisor."""

from __future__ import annotations

import os

import pytest

from echomq.wire.embedded import error_messages, probe
from echomq.wire.embedded.folder import Folder

HERE = os.uname().nodename
NO_PROCESS = 2**22 + 1
"""A pid above the highest that Linux and macOS assign."""


@pytest.mark.parametrize(
    ("recorded", "ours", "cause"),
    [
        pytest.param(f"{os.getpid()}\n{HERE}", False, "still starting", id="alive here"),
        pytest.param("", True, "still starting", id="started by this process"),
        pytest.param(f"{os.getpid()}\nother-{HERE}", False, "only one machine", id="the same pid on another host"),
        pytest.param(f"{NO_PROCESS}\n{HERE}", False, "on a shared disk?", id="no such process here"),
        pytest.param(f"\n{HERE}", False, "on a shared disk?", id="no pid"),
    ],
)
def test_start_timeout_names_the_cause_that_fits_the_recorded_supervisor(tmp_path, recorded, ours, cause):
    folder = Folder(tmp_path, str(tmp_path / "socket"))
    folder.supervisor_pid.write_text(recorded)

    message = error_messages.start_timed_out(folder, probe.ServerAnswer.ABSENT, ours=ours)

    assert cause in message
