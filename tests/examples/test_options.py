"""examples/options.py and examples/codec.py print the outcomes of their jobs."""

from __future__ import annotations

import re

import pytest

from support.examples import output_of
from support.servers import Server


@pytest.mark.slow
def test_options_example_prints_the_outcome_of_each_job(server: Server) -> None:
    lines = output_of(server, "options")
    assert lines[0] == "one job for both letters to dan: True"
    assert lines[1:4] == [
        "ada wrote 'hi' to bob in attempt 1, letters",
        "ada wrote 'hi' to busy in attempt 2, letters",
        "ada wrote 'where are you' to away in attempt 3, letters",
    ]
    assert "discarded: nobody has no letter box" in lines[4]
    assert lines[5:] == [
        "no one wrote 'hi' to carol in attempt 1, letters-late",
        "no one wrote 'news' to dan in attempt 1, letters",
    ]


@pytest.mark.slow
def test_codec_example_compresses_the_payload_and_runs_the_job(server: Server) -> None:
    stored, counted = output_of(server, "codec")
    match = re.fullmatch(r"180,000 characters, (\S+) bytes of payload", stored)
    assert match is not None
    assert int(match[1].replace(",", "")) < 2_000
    assert counted == "40,000 words"
