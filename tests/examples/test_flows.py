"""examples/flows.py prints the result of its flow."""

from __future__ import annotations

import pytest

from support.examples import output_of
from support.servers import Server


@pytest.mark.slow
def test_flows_example_prints_the_result_of_its_flow(server: Server) -> None:
    assert output_of(server, "flows") == ["14 letters"]
