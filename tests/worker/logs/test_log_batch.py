"""The lines of a batch are written together, in order, and in pieces that a pipe cannot tear."""

from __future__ import annotations

import io
import logging
import re
import select
import threading
from collections.abc import Callable
from functools import wraps

import pytest

from echomq.cli.log_format import JsonFormatter, TextFormatter
from echomq.worker.logs.log_batch import BatchingHandler, LineFormatter, log_batch, only_reader


class Writes(io.StringIO):
    def __init__(self) -> None:
        super().__init__()
        self.each: list[str] = []

    def write(self, text: str) -> int:
        self.each.append(text)
        return len(text)


def logger() -> tuple[logging.Logger, list[str]]:
    log, stream = logging.Logger("batch"), Writes()  # noqa: LOG001  (outside the tree, so that nothing is left behind)
    handler = BatchingHandler(LineFormatter())
    handler.setStream(stream)
    log.addHandler(handler)
    return log, stream.each


def test_a_batch_is_one_write_in_order_even_if_it_ends_with_an_error() -> None:
    log, writes = logger()
    log.handlers[0].addFilter(lambda record: record.msg != "dropped")

    def batch() -> None:
        with log_batch:
            log.info("one")
            log.warning("two")
            log.info("three")
            log.info("dropped")
            raise KeyError

    with pytest.raises(KeyError):
        batch()
    log.info("alone")
    assert writes == ["one\ntwo\nthree\n", "alone\n"]


def test_batch_does_not_buffer_lines_from_another_thread() -> None:
    log, writes = logger()
    with log_batch:
        thread = threading.Thread(target=log.warning, args=("now",))
        thread.start()
        thread.join()
        assert writes == ["now\n"]


@pytest.mark.parametrize("letter", ["x", "語"])
def test_no_write_exceeds_pipe_buf(letter: str) -> None:
    log, writes = logger()
    lines = [f"{number} {letter * 100}" for number in range(200)]
    with log_batch:
        for line in lines:
            log.info(line)
    assert "".join(writes).splitlines() == lines
    assert max(len(text.encode()) for text in writes) <= select.PIPE_BUF


@pytest.mark.parametrize("formatter", [TextFormatter(), JsonFormatter()])
@pytest.mark.parametrize(
    "extra", [{}, {"lane": "語\ud800", "duration_ms": 0.5, "traceback": "one\nredis://u:hush@h\x1b"}]
)
@pytest.mark.parametrize("message", ["100 %s done", "redis://user:hush@host", "two\nlines \x1b\u202e"])
def test_formatting_without_a_log_record_gives_the_same_line(
    formatter: LineFormatter, extra: dict[str, object], message: str
) -> None:
    record = logging.root.makeRecord("jobs", logging.WARNING, "", 0, "%s", (message,), None, extra=extra)
    (line,) = formatter.lines("jobs", logging.WARNING, [(message, extra)])
    assert re.sub(r"\d", "0", line) == re.sub(r"\d", "0", formatter.format(record))
    assert "hush" not in line


def patch_as_sentry_does(_: logging.Logger, patch: pytest.MonkeyPatch) -> None:
    real = logging.Logger.callHandlers
    patch.setattr(logging.Logger, "callHandlers", wraps(real)(lambda *given: real(*given)))


CHANGES: dict[str, Callable[[logging.Logger, pytest.MonkeyPatch], object]] = {
    "a handler": lambda log, _: log.addHandler(logging.Handler()),
    "a handler above": lambda log, _: log.parent.addHandler(logging.Handler()),
    "a filter": lambda log, _: log.addFilter(bool),
    "a handler's filter": lambda log, _: log.parent.handlers[0].addFilter(bool),
    "a handler's level": lambda log, _: log.parent.handlers[0].setLevel(logging.ERROR),
    "a formatter": lambda log, _: log.parent.handlers[0].setFormatter(logging.Formatter()),
    "no propagation": lambda log, patch: patch.setattr(log, "propagate", False),
    "a factory": lambda _, patch: patch.setattr(logging, "_logRecordFactory", type("Own", (logging.LogRecord,), {})),
    "a patch": patch_as_sentry_does,
}


@pytest.mark.parametrize("change", CHANGES)
def test_custom_logging_configuration_disables_the_fast_path(change: str, monkeypatch: pytest.MonkeyPatch) -> None:
    log = logging.Logger("batch.jobs")  # noqa: LOG001  (as above)
    log.parent, _ = logger()
    assert only_reader(log, logging.INFO) is log.parent.handlers[0]
    CHANGES[change](log, monkeypatch)
    assert only_reader(log, logging.INFO) is None


def test_handler_does_not_raise_if_stderr_is_closed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sys.stderr", stderr := io.StringIO())
    log = logging.Logger("closed")  # noqa: LOG001  (as above)
    log.addHandler(handler := BatchingHandler(LineFormatter()))
    stderr.close()
    log.info("alone")
    with log_batch:
        log.info("in a batch")
    handler.stream = working = io.StringIO()
    log.info("later")
    assert working.getvalue() == "later\n"
