"""examples/results.py prints the results of its jobs."""

from __future__ import annotations

import pytest

from support.examples import output_of
from support.servers import Server


@pytest.mark.slow
def test_results_example_prints_its_job_results(server: Server) -> None:
    assert output_of(server, "results") == [
        "a has 1",
        "bird has 4",
        "in has 2",
        "the has 3",
        "hand has 4",
        "not a word: ValueError: '42' is no word",
    ]
