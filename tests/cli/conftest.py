"""Fixtures that run the CLI in this process, and fill and inspect queues on the test server."""

from __future__ import annotations

import io
import os
import sys
import time
from collections.abc import Callable, Iterator
from functools import cache
from unittest.mock import patch

import pytest
import typer

from echomq.cli import program
from echomq.wire import connect
from support.cli_fixtures import CliResult, QueueFixture, RunCli
from support.frozen_clock import FrozenClock
from support.servers import Server


class _Answer(io.StringIO):
    def __init__(self, text: str, meanwhile: Callable[[], object]) -> None:
        super().__init__(text)
        self._meanwhile = meanwhile

    def readline(self, size: int = -1) -> str:
        self._meanwhile()
        return super().readline(size)


_build = program.build
_command = cache(lambda only: typer.main.get_command(_build(only)))
"""Cached, because building a command takes longer than most runs of it."""


@pytest.fixture(scope="session")
def stopped_clock(tmp_path_factory: pytest.TempPathFactory) -> FrozenClock:
    """Stop the time on `cli_server`, for tests that read a span to the second."""
    return FrozenClock(tmp_path_factory.mktemp("clock"))


@pytest.fixture
def cli_server(server: Server, request: pytest.FixtureRequest) -> Server:
    """The server of `run_cli` and `shop`: the shared one, unless the test uses `stopped_clock`."""
    if "stopped_clock" not in request.fixturenames:
        return server
    clock: FrozenClock = request.getfixturevalue("stopped_clock")
    clock.set(time.time_ns() // 1_000_000)
    return request.getfixturevalue("start_server")(environment=clock.environment)


@pytest.fixture
def run_cli(cli_server: Server, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> RunCli:
    """Run `echomq` with the given arguments and `answer` on stdin. No stream is a terminal.

    `meanwhile` is called while the command waits for its answer.
    """
    monkeypatch.setenv("ECHOMQ_URL", cli_server.url)
    monkeypatch.setattr(program, "build", _command)

    def run_cli(*argv: str, answer: str = "", meanwhile: Callable[[], object] = lambda: None) -> CliResult:
        monkeypatch.setattr(sys, "argv", ["echomq", *argv])
        monkeypatch.setattr(sys, "stdin", _Answer(answer, meanwhile))
        capsys.readouterr()
        with pytest.raises(SystemExit) as ended, patch.dict(os.environ):  # `echomq worker` sets ECHOMQ_PROCESS
            program.run()
        result = capsys.readouterr()
        assert "Traceback" not in result.err
        assert "\x1b" not in result.out + result.err, "no control codes where nobody looks"
        code = ended.value.code
        return CliResult(code if isinstance(code, int) else int(bool(code)), result.out, result.err)

    return run_cli


@pytest.fixture
def quick_demo(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shorten the waits of a demo that runs in this process, and keep it from giving up on a slow worker."""
    monkeypatch.setattr("echomq.cli.demo.run.AHEAD_MS", 200)
    monkeypatch.setattr("echomq.cli.demo.run.OCCURRENCES", 1)
    monkeypatch.setattr("echomq.cli.demo.run.STALL_S", 3_600)


@pytest.fixture
def open_queue(cli_server: Server) -> Iterator[Callable[[str], QueueFixture]]:
    """Return a factory of `QueueFixture`s on the test server."""
    with connect(cli_server.url, name="shop") as conn, cli_server.client() as raw:
        yield lambda queue: QueueFixture(conn, raw, queue)


@pytest.fixture
def shop(open_queue: Callable[[str], QueueFixture], queue: str) -> QueueFixture:
    """A queue of the test's own."""
    return open_queue(queue)
