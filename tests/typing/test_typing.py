"""Both type checkers understand the app's surface: they accept what is right and reject each line marked wrong."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

HERE = Path(__file__).parent
ROOT = HERE.parents[1]

pytestmark = pytest.mark.deadline(300)


def run(*command: str) -> str:
    return subprocess.run(
        [sys.executable, "-m", *command],
        cwd=ROOT,
        env=os.environ | {"MYPYPATH": str(ROOT / "src"), "NO_COLOR": "1"},
        capture_output=True,
        text=True,
        check=False,
    ).stdout


Place = tuple[str, int]
"""A file and a line of it."""


def mypy(files: list[Path]) -> dict[Place, str]:
    pytest.importorskip("mypy", reason="mypy comes with the dev group, not with the test group")
    out = run("mypy", "--strict", "--no-error-summary", "--hide-error-context", "--no-pretty", *map(str, files))
    return {(Path(file).name, int(line)): text for file, line, text in re.findall(r"(.+):(\d+): error: (.*)", out)}


def basedpyright(files: list[Path]) -> dict[Place, str]:
    pytest.importorskip("basedpyright", reason="basedpyright comes with the dev group, not with the test group")
    report = json.loads(run("basedpyright", "--pythonpath", sys.executable, "--outputjson", *map(str, files)))
    assert report["summary"]["filesAnalyzed"] == len(files), report
    return {
        (Path(each["file"]).name, each["range"]["start"]["line"] + 1): each["message"]
        for each in report["generalDiagnostics"]
        if each["severity"] == "error"
    }


@pytest.mark.parametrize("check", [mypy, pytest.param(basedpyright, marks=pytest.mark.slow)])
def test_type_checkers_accept_valid_uses_and_reject_every_invalid_one(
    check: Callable[[list[Path]], dict[Place, str]],
) -> None:
    files = [*HERE.glob("right*.py"), *HERE.glob("wrong*.py")]
    lines = {(file.name, n): line for file in files for n, line in enumerate(file.read_text().splitlines(), 1)}
    wrong = {place for place, line in lines.items() if line.endswith("# wrong")}
    assert {file for file, _ in wrong} == {file.name for file in HERE.glob("wrong*.py")}
    found = check(files)
    assert {place: text for place, text in found.items() if place not in wrong} == {}
    assert wrong - found.keys() == set()
