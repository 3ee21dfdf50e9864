"""The defaults of a connector's options."""

import subprocess
import sys

import pytest


@pytest.mark.slow
def test_connect_timeout_defaults_to_two_seconds_unless_timeout_is_given():
    # In a process of its own, since `patient_connects` replaces the default in this one.
    program = (
        "from echomq.wire.connector_options import ConnectorOptions as Options\n"
        "print(Options().connect_s, Options(timeout=7).connect_s, Options(timeout=7, connect_timeout=3).connect_s)"
    )
    printed = subprocess.check_output([sys.executable, "-c", program])
    assert [float(each) for each in printed.split()] == [2, 7, 3]
