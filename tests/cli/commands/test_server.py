"""`echomq server`: the embedded server in the foreground, until a signal."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from echomq import EchoMQ
from support.embedded import folder
from support.subprocesses import SOURCE, cli


def test_server_command_serves_until_sigterm() -> None:
    with folder() as home:
        server = subprocess.Popen(
            [sys.executable, "-m", "echomq.cli", "server", "--home", str(home)],
            env=os.environ | {"PYTHONPATH": SOURCE, "PYTHONUNBUFFERED": "1"},
            stdout=subprocess.PIPE,
            text=True,
        )
        try:
            assert server.stdout is not None
            for line in server.stdout:
                if "ready" in line or "connect to" in line:
                    break
            with EchoMQ(home=home) as mq:
                mq.job(name="work")(lambda: None).enqueue()
            server.send_signal(signal.SIGTERM)
            rest = server.stdout.read()
            assert server.wait() == 0
            assert "stopped" in rest
        finally:
            server.kill()
            server.wait()
            server.stdout.close()


@pytest.mark.slow
def test_unusable_home_folder_exits_1_with_one_line(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    done = cli("server", "--home", str(tmp_path / "file" / "home"))
    (line,) = done.stderr.strip().splitlines()
    assert line.startswith("echomq: ")
    assert done.returncode == 1
