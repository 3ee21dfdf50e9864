"""Commands are packed as hiredis would pack them, but a signal handler can't crash the process meanwhile."""

from __future__ import annotations

from enum import IntEnum

import hiredis
import pytest

from echomq.protocol.errors import InvalidInputError
from echomq.wire.resp import pack, raw
from support.subprocesses import python


class Seconds(float):
    pass


class Level(IntEnum):
    LOW = 1


@pytest.mark.parametrize("word", ["é", b"\xff", memoryview(b"a"), -1, 10**30, 1.5, 1e100, float("inf"), Seconds(2)])
def test_word_has_the_bytes_that_hiredis_gives_it(word):
    assert pack(raw("ECHO", word)) == hiredis.pack_command(("ECHO", word))


@pytest.mark.parametrize("word", [True, Level.LOW, None, "\ud800"], ids=ascii)
def test_other_values_are_refused_by_name(word):
    with pytest.raises(InvalidInputError, match="cannot send") as failure:
        pack(raw("ECHO", 1, word))
    assert repr(word) in str(failure.value)


PACKS_UNDER_SIGNALS = """
import signal
from echomq.protocol.verbs import jobs
from echomq.wire.resp import pack, pack_with_source, pack_words, raw

class Seconds(float): pass

def handler(*_):
    if armed:
        armed.clear()
        raise KeyboardInterrupt

armed, send = [], jobs.enqueue("mail", "JOB00000000001", b"")
commands = [raw("ECHO", *[number] * 50) for number in (1, 1.5, Seconds(2))]
signal.signal(signal.SIGALRM, handler)
signal.setitimer(signal.ITIMER_REAL, 0.0002, 0.0002)
for work in (
    *(lambda command=command: pack(command) for command in commands),
    lambda: pack_words(commands[0].words()),
    lambda: pack_with_source(send, "return 1"),
):
    for _ in range(300):
        try:
            armed.append(True)
            while True:
                work()
        except KeyboardInterrupt:
            pass
signal.setitimer(signal.ITIMER_REAL, 0)
"""


@pytest.mark.slow
def test_signal_handler_that_raises_while_numbers_are_packed_does_not_crash_the_process():
    done = python("-c", PACKS_UNDER_SIGNALS)
    assert done.returncode == 0, done.stderr
