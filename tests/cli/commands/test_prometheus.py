"""`echomq prometheus` serves the metrics on loopback, with or without a server."""

from __future__ import annotations

import re
import signal
import socket
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

from echomq import EchoMQ, jobs, mint
from support.servers import Server
from support.subprocesses import NOTING, Process, cli, python
from support.web import over_http


def test_exporter_starts_while_the_server_is_down_and_stops_on_sigterm(
    start_server: Callable[..., Server], tmp_path: Path
) -> None:
    server = start_server()
    server.kill9()
    command = ("-m", "echomq.cli", "prometheus", "tasks:mq", "--port", "0")
    with closing(Process(tmp_path, NOTING, server, "mail", command=command)) as process:
        url = re.search(r"http://127\.0\.0\.1:\d+/metrics", process.line())[0]
        assert over_http(url, "/metrics").body.endswith(b"\nechomq_up 0.0\n")
        with EchoMQ(server.start().url) as mq:
            mq.run(jobs.enqueue("mail", mint(), b"{}"))
        assert b'\nechomq_jobs{queue="mail",state="pending"} 1.0\n' in over_http(url, "/metrics").body
        process.signal(signal.SIGTERM)
        assert process.wait() == 0, process.log
    assert "could not read the server; reporting echomq_up as 0" in process.log
    assert "Traceback" not in process.log


@pytest.mark.slow
def test_port_in_use_exits_1_with_one_line(server: Server) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        done = cli("prometheus", "--url", server.url, "--port", str(taken.getsockname()[1]))
    assert (done.returncode, done.stderr.count("\n")) == (1, 1)
    assert "pass a different --port" in done.stderr


@pytest.mark.slow
def test_missing_prometheus_client_exits_2_with_an_install_hint() -> None:
    program = "import sys; sys.modules['prometheus_client'] = None; from echomq.cli import main; main()"
    done = python("-c", program, "prometheus")
    assert (done.returncode, done.stderr.count("\n")) == (2, 1)
    assert "pip install prometheus-client" in done.stderr
