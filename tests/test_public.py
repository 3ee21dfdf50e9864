"""`import echomq` is cheap and provides every name that it lists."""

from __future__ import annotations

import subprocess
import sys

import pytest

import echomq
import echomq.errors
import echomq.protocol.errors

HEAVY = ("asyncio", "hiredis", "msgspec", "rich", "ssl", "typer", "uvloop")


def test_every_name_in_dunder_all_is_importable() -> None:
    for name in echomq.__all__:
        assert getattr(echomq, name) is not None, name
        assert name in dir(echomq)


def test_unknown_attribute_raises_attribute_error() -> None:
    with pytest.raises(AttributeError, match="no attribute 'nothing'"):
        echomq.nothing  # noqa: B018


def test_errors_module_exports_all_protocol_errors_under_a_common_base() -> None:
    family = {name for name in echomq.protocol.errors.__all__ if name.endswith("Error")}
    assert family <= set(echomq.errors.__all__)
    for name in echomq.errors.__all__:
        kind = getattr(echomq.errors, name)
        assert issubclass(kind, echomq.EchoMQError | RuntimeWarning)


def test_importing_echomq_loads_no_heavy_modules() -> None:
    code = f"import sys, echomq; print([name for name in {HEAVY!r} if name in sys.modules])"
    out = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert out.stdout.strip() == "[]"


@pytest.mark.repeated
def test_sender_does_not_import_the_handles_of_schedules_but_their_hints_resolve() -> None:
    code = """if True:
        import sys, typing, echomq
        mq = echomq.EchoMQ("valkey://localhost")
        job = mq.job(name="note")(lambda: None)
        assert "echomq.app.schedules.schedule_handle" not in sys.modules
        assert typing.get_type_hints(mq.schedule)["return"] is echomq.Schedule
        assert typing.get_type_hints(mq.schedules)["return"] == list[echomq.ScheduleInfo]
        assert typing.get_origin(typing.get_type_hints(job.cron)["return"]) is echomq.JobSchedule
    """
    subprocess.run([sys.executable, "-c", code], check=True)
