"""`echomq cron`."""

from __future__ import annotations

from typing import Any

from support.cli_fixtures import RunCli


def test_cron_expression_is_explained_without_a_server(run_cli: RunCli, monkeypatch: Any, tmp_path: Any) -> None:
    monkeypatch.setenv("ECHOMQ_URL", f"unix://{tmp_path}/none")
    argv = ("cron", "0 9 * * *", "--tz", "Asia/Tokyo", "--start", "2070-01-01", "--end", "2070-01-04")
    reply = run_cli(*argv, "--exclude", "2070-01-02..2070-01-03", "--json").json
    assert reply["next_runs"] == ["2070-01-01T09:00:00+09:00", "2070-01-04T09:00:00+09:00"]
    words, first, _ = run_cli(*argv, "--next", "2").lines
    assert "09:00" in words
    assert "Asia/Tokyo" in words
    assert "Wed 2070-01-01 09:00:00 JST, in " in first


def test_unquoted_cron_expression_exits_2(run_cli: RunCli) -> None:
    result = run_cli("cron", "0", "9", "a.py", "b.py", "a.py", "b.py", "mon")
    assert (result.code, "quote it" in result.err) == (2, True)
