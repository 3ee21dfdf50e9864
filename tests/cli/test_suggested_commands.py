"""A command that a message suggests can be pasted into a shell, whatever the queue is called."""

from __future__ import annotations

import pytest

QUEUE = "r&d;$HOME"


@pytest.mark.parametrize(
    ("words", "suggested"),
    [
        (("pause", QUEUE), "echomq resume 'r&d;$HOME'"),
        (("obliterate", QUEUE, "--yes"), "echomq pause 'r&d;$HOME',"),
        (("lanes", QUEUE, "--pause"), "echomq lanes 'r&d;$HOME' LANE --pause"),
        (("schedules", QUEUE, "--pause"), "echomq schedules 'r&d;$HOME' NAME --pause"),
    ],
)
def test_suggested_command_quotes_the_queue(run_cli, open_queue, words, suggested):
    open_queue(QUEUE).put()
    result = run_cli(*words)
    assert suggested in result.out + result.err
