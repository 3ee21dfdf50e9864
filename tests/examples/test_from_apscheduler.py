"""The program on the page for APScheduler keeps the times of the calls in its comments."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from types import ModuleType
from zoneinfo import ZoneInfo

from support.manual import DOCS


def test_moved_app_waits_one_interval_and_runs_on_sunday_in_its_zone(server, monkeypatch):
    monkeypatch.setenv("ECHOMQ_URL", server.url)
    page, app = (DOCS / "apscheduler.md").read_text(encoding="utf-8"), ModuleType("pasted")
    before = datetime.now(UTC)
    exec(page.partition("```python\n")[2].partition("```")[0], vars(app))
    with app.mq as mq:
        often, weekly = (mq.schedule(name).info() for name in ("often", "weekly"))
        assert often.next_run > before + timedelta(hours=5)
        assert f"{weekly.next_run.astimezone(ZoneInfo('Europe/Berlin')):%w %H:%M}" == "0 03:00"
        assert mq.find("once").info().due == app.when
