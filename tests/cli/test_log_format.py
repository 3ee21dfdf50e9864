"""`echomq worker` logs one line per job, as text or JSON, without secrets."""

from __future__ import annotations

import json
import logging
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import echomq
from echomq import EchoMQ
from echomq.cli.log_format import Format, JsonFormatter, Level, TextFormatter, configure
from support.servers import Server, free_port
from support.subprocesses import cli

SECRET = "s3kr3t-value"

TASKS = f"""
import logging
from echomq import EchoMQ, Snooze

mq = EchoMQ("{{url}}", default_queue="{{queue}}")

@mq.job(name="good")
def good(secret): ...

@mq.job(name="bad", max_attempts=1)
async def bad(secret):
    raise ValueError("at valkey://me:{SECRET}@host:1/0")

@mq.job(name="later")
def later(secret):
    logging.getLogger("shop").warning("seen %s", "here", extra={{{{"order": 7}}}})
    raise Snooze(hours=1)
"""

Run = Callable[..., subprocess.CompletedProcess[str]]


@pytest.fixture
def run(tmp_path: Path, server: Server, queue: str) -> Run:
    """Sends one job of each kind, then runs `echomq worker tasks:mq --burst` with the words given."""
    (tmp_path / "tasks.py").write_text(TASKS.format(url=server.url, queue=queue))

    def run(*argv: str) -> subprocess.CompletedProcess[str]:
        with EchoMQ(server.url, default_queue=queue) as mq:
            for name in ("good", "bad", "later"):
                mq.job(name=name)(lambda secret: None).enqueue(SECRET)
        return cli("worker", "tasks:mq", "--burst", *argv, folder=tmp_path)

    return run


def of_jobs(done: subprocess.CompletedProcess[str]) -> dict[str, dict[str, Any]]:
    """The lines about jobs, by the name of the job."""
    lines = [json.loads(line) for line in done.stderr.splitlines()]
    return {line["job_name"]: line for line in lines if line["logger"] == "echomq.worker.jobs"}


@pytest.mark.slow
def test_json_format_logs_one_object_per_job_with_outcome_and_timings(run: Run, queue: str) -> None:
    done = run("--log-format", "json")
    assert done.returncode == 0
    lines = of_jobs(done)
    good, bad, later = (lines[name] for name in ("good", "bad", "later"))
    assert (good["level"], good["outcome"], good["queue"], good["attempt"]) == ("info", "done", queue, 1)
    assert good["job_id"].startswith("JOB")
    for span, kind in (("duration_ms", float), ("lateness_ms", int)):
        assert type(good[span]) is kind
        assert 0 <= good[span] < 60_000
    assert good["time"].endswith("Z")
    assert (bad["level"], bad["outcome"], bad["error"]) == ("error", "dead", "ValueError: at valkey://***@host:1/0")
    assert "in bad" in bad["traceback"]
    assert (later["level"], later["outcome"], later["retry_in_ms"]) == ("info", "snoozed", 3_600_000)
    assert SECRET not in done.stderr


@pytest.mark.slow
def test_json_format_applies_to_the_apps_own_loggers(run: Run) -> None:
    lines = [json.loads(line) for line in run("--log-format", "json").stderr.splitlines()]
    (shop,) = [line for line in lines if line["logger"] == "shop"]
    assert (shop["message"], shop["order"], shop["level"]) == ("seen here", 7, "warning")


@pytest.mark.slow
def test_text_format_logs_one_line_per_job_and_tracebacks_of_failures(run: Run) -> None:
    done = run()
    lines = done.stderr.splitlines()
    (good,) = [line for line in lines if " good " in line]
    assert "INFO echomq.worker.jobs: JOB" in good
    assert " good attempt 1 done, " in good
    assert good.endswith(" ms late")
    bad = next(number for number, line in enumerate(lines) if " bad attempt 1 dead, " in line)
    assert lines[bad].endswith(": ValueError: at valkey://***@host:1/0")
    assert lines[bad + 1].startswith('  File "')
    assert SECRET not in done.stderr


@pytest.mark.slow
@pytest.mark.parametrize("argv", [("--log-format", "json"), ()])
def test_log_payloads_flag_logs_job_arguments(run: Run, argv: tuple[str, ...]) -> None:
    done = run("--log-payloads", *argv)
    assert done.stderr.count(SECRET) >= 3
    if argv:
        assert json.loads(of_jobs(done)["good"]["arguments"]) == {"args": [SECRET], "kwargs": {}}


@pytest.mark.slow
def test_log_level_error_logs_only_the_failed_job(run: Run) -> None:
    done = run("--log-level", "error", "--log-format", "json")
    lines = [json.loads(line) for line in done.stderr.splitlines()]
    assert {line["job_name"] for line in lines if "outcome" in line} == {"bad"}


@pytest.mark.slow
@pytest.mark.parametrize("where", ["url", "option", "variable"])
def test_no_password_is_shown_when_there_is_no_connection(tmp_path: Path, where: str) -> None:
    url = f"valkey://me:{SECRET}@127.0.0.1:{free_port()}/0"
    code = f"from echomq import EchoMQ\nmq = EchoMQ({url if where == 'url' else ''!r})\n@mq.job\ndef work(): ...\n"
    (tmp_path / "tasks.py").write_text(code.replace("EchoMQ('')", "EchoMQ()"))
    option = ("--url", url) if where == "option" else ()
    variable = {"ECHOMQ_URL": url} if where == "variable" else {}
    done = cli("worker", "tasks:mq", "--log-level", "debug", "--burst", *option, folder=tmp_path, **variable)
    assert done.returncode == 1
    assert "127.0.0.1" in done.stderr
    assert SECRET not in done.stdout + done.stderr


def test_no_password_is_shown_when_the_server_refuses_it(start_server, tmp_path: Path) -> None:
    server = start_server()
    with server.client() as client:
        client.execute("CONFIG", "SET", "requirepass", "another")
    try:
        url = f"unix://:{SECRET}@{server.url.removeprefix('unix://')}" if server.url.startswith("unix") else server.url
        with pytest.raises(echomq.EchoMQError) as caught:
            EchoMQ(url.replace("valkey://", f"valkey://:{SECRET}@")).connection()
        error: BaseException | None = caught.value
        while error is not None:
            assert SECRET not in f"{error!s}{error!r}{getattr(error, '__notes__', '')}"
            error = error.__cause__ or error.__context__
    finally:
        with server.client() as client:
            client.execute("AUTH", "another")
            client.execute("CONFIG", "SET", "requirepass", "")


# The formatters


def record(**extra: Any) -> logging.LogRecord:
    return logging.getLogger("x").makeRecord("x", logging.INFO, "f", 1, "said %s", ("it",), None, extra=extra)


@pytest.mark.parametrize("odd", [object(), float("nan"), "\udcff", {1: {2, 3}}, b"\xff", 10**400])
def test_json_formatter_writes_one_line_for_unserializable_extras(odd: object) -> None:
    line = JsonFormatter().format(record(odd=odd))
    assert "\n" not in line
    facts = json.loads(line)
    # Whatever the one holds, the others stay as they are.
    assert (facts["message"], facts["level"]) == ("said it", "info")


class Mute:
    """An object that raises when it is formatted."""

    def __repr__(self) -> str:
        raise RuntimeError("no")


@pytest.mark.parametrize(("text", "args"), [("%d of redis://me:pw@h", ("x",)), ("%s %s", ("x",)), ("%s", (Mute(),))])
@pytest.mark.parametrize("formatter", [JsonFormatter(), TextFormatter()])
def test_record_with_bad_format_arguments_is_still_logged_as_one_line(
    formatter: logging.Formatter, text: str, args: tuple[object, ...]
) -> None:
    made = logging.getLogger("x").makeRecord("x", logging.INFO, "f", 1, text, args, None, extra={"odd": Mute()})
    line = formatter.format(made)
    assert "(formatting raised " in line
    assert "\n" not in line
    assert "pw" not in line


TROUBLE = """
import gc, threading, warnings
from echomq import EchoMQ

mq = EchoMQ("{url}", default_queue="{queue}")

@mq.job
def nothing(): ...

class Left:
    def __del__(self):
        raise ValueError("left behind")

@mq.on_startup
def trouble():
    warnings.warn("old ways")
    thread = threading.Thread(target=lambda: 1 / 0, name="lone")
    thread.start()
    thread.join()
    Left()
    gc.collect()
    raise {end}
"""


@pytest.mark.slow
@pytest.mark.parametrize("end", ["SystemExit('no settings')", "ValueError('no settings')"])
def test_warnings_uncaught_exceptions_and_startup_failures_are_logged_as_json(
    tmp_path: Path, server: Server, queue: str, end: str
) -> None:
    (tmp_path / "tasks.py").write_text(TROUBLE.format(url=server.url, queue=queue, end=end))
    done = cli("worker", "tasks:mq", "--burst", "--log-format", "json", folder=tmp_path)
    lines = [json.loads(line) for line in done.stderr.splitlines()]
    result = " ".join(line["message"] + line.get("traceback", "") for line in lines)
    assert done.returncode == 1
    assert all(word in result for word in ("old ways", "ZeroDivisionError", "left behind", "no settings"))
    assert lines[-1]["level"] == "critical"
    assert "trouble raised" in lines[-1]["message"]


@pytest.mark.slow
@pytest.mark.parametrize("form", ["text", "json", None])
def test_passwords_are_masked_in_warnings_and_uncaught_exceptions(
    tmp_path: Path, server: Server, queue: str, form: str | None
) -> None:
    url = f"valkey://me:{SECRET}@host:1"
    code = TROUBLE.replace("old ways", f"old ways: {url}").replace("left behind", f"left behind: {url}")
    code = code.replace("lambda: 1 / 0", f"lambda: int('{url}')")
    (tmp_path / "tasks.py").write_text(code.format(url=server.url, queue=queue, end="SystemExit('no settings')"))
    done = cli("worker", "tasks:mq", "--burst", *(() if form is None else ("--log-format", form)), folder=tmp_path)
    result = done.stdout + done.stderr
    assert result.count("valkey://***@host:1") >= 3
    assert all(word in result for word in ("old ways", "invalid literal", "left behind"))
    assert SECRET not in result


@pytest.mark.slow
def test_invalid_input_is_reported_in_json_too(tmp_path: Path) -> None:
    done = cli("worker", "nowhere:mq", "--log-format", "json", folder=tmp_path)
    assert done.returncode == 2
    assert "nowhere" in json.loads(done.stderr)["message"]


def test_formatters_include_the_traceback_of_an_exception() -> None:
    try:
        raise KeyError("redis://u:p@h")
    except KeyError:
        made = logging.getLogger("x").makeRecord("x", logging.ERROR, "f", 1, "failed", (), sys.exc_info())
    found = json.loads(JsonFormatter().format(made))
    assert found["traceback"].endswith("KeyError: 'redis://***@h'")
    assert "Traceback" in TextFormatter().format(made)


@pytest.fixture
def untouched() -> Iterator[logging.Logger]:
    """The root logger, restored after the test."""
    root, ours = logging.getLogger(), logging.getLogger("echomq")
    handlers, level, own = list(root.handlers), root.level, ours.level
    ours.setLevel(logging.NOTSET)
    hooks = threading.excepthook, sys.unraisablehook
    try:
        yield root
    finally:
        root.handlers[:] = handlers
        root.setLevel(level)
        ours.setLevel(own)
        threading.excepthook, sys.unraisablehook = hooks
        logging.captureWarnings(False)


def test_existing_log_handlers_are_kept_unless_a_format_is_given(untouched: logging.Logger) -> None:
    own = logging.StreamHandler()
    untouched.handlers[:] = [own]  # pytest's own go away for this test
    configure(None)
    assert untouched.handlers == [own]
    assert logging.getLogger("echomq").level == logging.NOTSET
    configure(Level.WARNING)
    assert untouched.handlers == [own]
    assert logging.getLogger("echomq").level == logging.WARNING
    configure(None, Format.JSON)
    (handler,) = untouched.handlers
    assert isinstance(handler.formatter, JsonFormatter)
    assert logging.getLogger("echomq").level == logging.INFO


def test_info_logs_are_shown_for_project_code_and_opt_in_for_libraries(
    untouched: logging.Logger, capsys: pytest.CaptureFixture[str]
) -> None:
    untouched.handlers[:] = [logging.NullHandler()]
    configure(None, target="installed_shop.tasks:mq")
    logging.getLogger("wanted").setLevel(logging.INFO)
    logging.getLogger("any name").info("own")
    for name, path in (
        ("library", pytest.__file__),
        ("standard", logging.__file__),
        ("wanted.part", pytest.__file__),
        ("audit", "/venv/site-packages/installed_shop/mail.py"),
    ):
        untouched.handle(untouched.makeRecord(name, logging.INFO, path, 1, name, (), None))
    assert [line.split()[-1] for line in capsys.readouterr().err.splitlines()] == ["own", "wanted.part", "audit"]


DISABLING = """
import logging.config
from echomq import EchoMQ

mq = EchoMQ("{url}", default_queue="{queue}")

def set_up():
    handlers = dict(own={{"class": "logging.StreamHandler"}})
    logging.config.dictConfig(dict(version=1, handlers=handlers, root=dict(level="INFO", handlers=["own"])))

{at_start}

@mq.job(max_attempts=1)
def migrate():
    {in_job}
    raise ValueError("no table" + chr(27))

migrate.enqueue()
"""


@pytest.mark.slow
@pytest.mark.parametrize(("at_start", "in_job"), [("mq.on_startup(set_up)", ""), ("set_up()", "set_up()")])
def test_configuring_logging_at_any_time_does_not_silence_the_worker(
    tmp_path: Path, server: Server, queue: str, at_start: str, in_job: str
) -> None:
    (tmp_path / "tasks.py").write_text(DISABLING.format(url=server.url, queue=queue, at_start=at_start, in_job=in_job))
    said = cli("worker", "tasks:mq", "--burst", folder=tmp_path).stderr
    assert ("nothing is left" if in_job else f"serving {queue}") in said
    assert r"no table\x1b" in said


def test_log_text_cannot_inject_control_codes_or_fake_records() -> None:
    text = "é\x1b\r\0\x9b\u202e\n2026 INFO"
    made = logging.makeLogRecord({"msg": text, "traceback": text})
    assert TextFormatter().format(made).count(r"é\x1b\r\x00\x9b\u202e" + "\n  2026 INFO") == 2
    line = JsonFormatter().format(made)
    assert (line.isprintable(), json.loads(line)["message"]) == (True, text)
    failed = echomq.JobFailed("id", "name", "queue", 1, "no\x1b")
    assert (str(failed).isprintable(), failed.error) == (True, "no\x1b")


def test_log_timestamps_are_utc_in_any_time_zone() -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "JST-9")
        time.tzset()
        line = TextFormatter().format(logging.makeLogRecord({"created": 0, "msecs": 0}))
    time.tzset()
    assert line.startswith("1970-01-01 00:00:00,000Z ")


OPENTELEMETRY = """
import atexit
from opentelemetry import _logs
from opentelemetry.instrumentation.logging import LoggingInstrumentor
from opentelemetry.sdk._logs import LoggerProvider
from opentelemetry.sdk._logs.export import InMemoryLogRecordExporter, SimpleLogRecordProcessor

provider, collector = LoggerProvider(), InMemoryLogRecordExporter()
provider.add_log_record_processor(SimpleLogRecordProcessor(collector))
_logs.set_logger_provider(provider)
LoggingInstrumentor().instrument()
atexit.register(lambda: print(*{each.log_record.severity_text for each in collector.get_finished_logs()}))
"""
"""What `opentelemetry-instrument` does before the program starts, with a collector in memory."""


@pytest.mark.slow
@pytest.mark.parametrize("setup", ["", "mq.on_startup(lambda: logging.basicConfig())"], ids=["none", "basicConfig"])
def test_worker_prints_errors_once_under_opentelemetry_and_exports_no_info_lines(
    run: Run, tmp_path: Path, setup: str
) -> None:
    tasks = tmp_path / "tasks.py"
    tasks.write_text(OPENTELEMETRY + tasks.read_text() + setup)
    done = run()
    assert done.stderr.count("bad attempt 1 dead") == 1, done.stderr
    assert "good attempt 1 done" not in done.stderr
    assert set(done.stdout.split()) == {"WARN", "ERROR"}
