"""The lines of a batch are written together, in order, and in pieces that a pipe cannot tear."""

from __future__ import annotations

import io
import logging
import select
import threading

import pytest

from echomq.app.log_batch import BatchingHandler, log_batch


class Writes(io.StringIO):
    def __init__(self) -> None:
        super().__init__()
        self.each: list[str] = []

    def write(self, text: str) -> int:
        self.each.append(text)
        return len(text)


def logger() -> tuple[logging.Logger, list[str]]:
    log, stream = logging.Logger("batch"), Writes()  # noqa: LOG001  (outside the tree, so that nothing is left behind)
    log.addHandler(BatchingHandler(stream))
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


def test_another_thread_is_not_held_back() -> None:
    log, writes = logger()
    with log_batch:
        thread = threading.Thread(target=log.warning, args=("now",))
        thread.start()
        thread.join()
        assert writes == ["now\n"]


@pytest.mark.parametrize("letter", ["x", "語"])
def test_no_write_is_longer_than_a_pipe_takes_whole(letter: str) -> None:
    log, writes = logger()
    lines = [f"{number} {letter * 100}" for number in range(200)]
    with log_batch:
        for line in lines:
            log.info(line)
    assert "".join(writes).splitlines() == lines
    assert max(len(text.encode()) for text in writes) <= select.PIPE_BUF
