"""The files in examples/deploy: their commands work, and they wait for longer than a worker's grace."""

from __future__ import annotations

import configparser
import inspect
import json
import os
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from echomq import Worker
from support.servers import Server, wait_until
from support.subprocesses import NOTING, Process

DEPLOY = Path(__file__).parents[2] / "examples" / "deploy"
BIN = Path(sys.executable).parent


def found(file: str, pattern: str) -> list[str]:
    return re.findall(pattern, (DEPLOY / file).read_text())


@pytest.mark.parametrize(
    ("file", "pattern"),
    [
        ("shop-worker.service", r"TimeoutStopSec=(\d+)"),
        ("compose.yaml", r"stop_grace_period: (\d+)s"),
        ("kubernetes.yaml", r"terminationGracePeriodSeconds: (\d+)"),
    ],
)
def test_stop_timeout_of_each_deploy_file_exceeds_the_worker_grace(file: str, pattern: str) -> None:
    (seconds,) = found(file, pattern)
    assert int(seconds) >= inspect.signature(Worker).parameters["grace"].default.total_seconds() + 10


def test_systemd_unit_keeps_restarting_starts_after_the_server_and_survives_oom() -> None:
    unit = configparser.ConfigParser()
    unit.read(DEPLOY / "shop-worker.service")
    assert (unit["Unit"]["StartLimitIntervalSec"], unit["Service"]["OOMPolicy"]) == ("0", "continue")
    assert {"valkey-server.service", "redis-server.service"} <= set(unit["Unit"]["After"].split())


def test_dockerignore_excludes_the_embedded_server_folder() -> None:
    assert "**/.echomq" in (DEPLOY / ".dockerignore").read_text().splitlines()


@pytest.mark.slow
def test_liveness_probe_fails_for_a_stopped_worker_but_not_an_unreachable_server(
    tmp_path: Path, server: Server, queue: str
) -> None:
    startup, liveness = map(json.loads, found("kubernetes.yaml", r"command: (\[.*\])"))
    assert json.loads(*found("compose.yaml", r"test: (\[.*\])")) == ["CMD", *startup]
    program, *words = json.loads(*found("Dockerfile", r"CMD (\[.*\])"))
    assert found("shop-worker.service", r"ExecStart=\S+/(.*)") == [" ".join([program, *words])]

    def passes(probe: list[str], url: str = server.url) -> bool:
        variables = {"PATH": f"{BIN}{os.pathsep}{os.defpath}", "ECHOMQ_URL": url}
        return subprocess.run(probe, env=variables, capture_output=True, check=False).returncode == 0

    tasks = f"{NOTING}\n@mq.job\ndef nothing(): ...\n"
    worker = Process(tmp_path, tasks, server, queue, command=(str(BIN / program), *words))
    try:
        wait_until(lambda: passes(startup), what="the startup probe passes")
        assert passes(liveness)
        worker.signal(signal.SIGTERM)
        assert worker.wait() == 0
    finally:
        worker.close()
    assert not passes(liveness)
    assert passes(liveness, f"unix://{tmp_path}/no-server")


@pytest.mark.extra
@pytest.mark.skipif(not shutil.which("systemd-analyze"), reason="this machine has no systemd")
def test_systemd_accepts_the_unit(tmp_path: Path) -> None:
    unit = tmp_path / "shop-worker.service"
    (programs := tmp_path / "bin").symlink_to(BIN)  # the checkout's path may have a space
    unit.write_text((DEPLOY / unit.name).read_text().replace("/srv/shop/.venv/bin", str(programs)))
    done = subprocess.run(["systemd-analyze", "verify", unit], capture_output=True, text=True, check=False)
    assert done.returncode == 0
    assert unit.name not in done.stderr
