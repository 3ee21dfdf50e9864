"""`echomq module path`, for a person and for `--loadmodule "$(echomq module path)"`."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from echomq.cli import program
from echomq.wire import module_file
from support.requirements import require_module


def echomq(monkeypatch: pytest.MonkeyPatch, *argv: str) -> int:
    monkeypatch.setattr(sys, "argv", ["echomq", *argv])
    with pytest.raises(SystemExit) as ended:
        program.run()
    return int(ended.value.code or 0)


def test_module_path_prints_the_absolute_path_of_the_module_file(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    require_module()
    assert echomq(monkeypatch, "module", "path") == 0
    result = capsys.readouterr()
    assert result.err == ""
    path = Path(result.out.removesuffix("\n"))
    assert path.is_absolute()
    assert path.is_file()


def test_module_path_without_a_built_module_exits_2_with_one_line(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    monkeypatch.setattr(module_file, "_FILE", tmp_path / "echomq.so")
    assert echomq(monkeypatch, "module", "path") == 2
    result = capsys.readouterr()
    assert result.out == ""
    assert result.err.startswith("echomq: native module: ")
    assert result.err.count("\n") == 1
    assert "wire 4" in result.err


def test_module_path_help_shows_the_loadmodule_example(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    assert echomq(monkeypatch, "module", "path", "--help") == 0
    assert '--loadmodule "$(echomq module path)"' in capsys.readouterr().out
