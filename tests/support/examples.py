"""Run the programs in `examples/` against the test server."""

from __future__ import annotations

from pathlib import Path

from support.servers import Server
from support.subprocesses import python

ROOT = Path(__file__).parents[2]


def run(server: Server, *words: str) -> str:
    """Run Python in the repository's root with warnings as errors, and return its stdout."""
    done = python("-X", "dev", "-W", "error", *words, folder=ROOT, ECHOMQ_URL=server.url)
    assert done.returncode == 0, done.stderr
    assert "ResourceWarning" not in done.stderr  # the program closed everything it opened
    return done.stdout


def output_of(server: Server, program: str) -> list[str]:
    """Run `examples/<program>.py` and return the lines it prints."""
    return run(server, f"examples/{program}.py").splitlines()
