"""The last release, for the tests that take it from git."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path

import pytest

VERSION, COMMIT = "0.13.0", "d087dbbc"
ROOT = Path(__file__).parents[2]


def git(*words: str) -> bytes:
    """Run git in this clone. Without the last release's commit, skip the running test, or fail it under CI."""
    if not shutil.which("git") or _run("cat-file", "-e", COMMIT).returncode:
        give_up = pytest.fail if os.environ.get("CI") else pytest.skip
        give_up(f"needs git, and a clone whose history has the commit {COMMIT}")
    done = _run(*words)
    assert done.returncode == 0, done.stderr
    return done.stdout


def _run(*words: str) -> subprocess.CompletedProcess[bytes]:
    return subprocess.run(["git", *words], cwd=ROOT, capture_output=True, check=False)


def python_path(folder: Path) -> str:
    """Put the last release into a new folder, and return its own version of `support.subprocesses.PATIENT_SOURCE`."""
    parts = ("src", "tests/support/programs/patient")
    folder.mkdir()
    subprocess.run(["tar", "-xf", "-"], cwd=folder, input=git("archive", COMMIT, *parts), check=True)
    return os.pathsep.join(str(folder / part) for part in parts)
