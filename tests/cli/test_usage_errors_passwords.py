"""A URL in the wrong place of a command line is not printed with its password."""

from __future__ import annotations

from typing import Any

import pytest

LINES = (
    "{}",
    "queues {}",
    "queues --ulr {}",
    "helth --url {}",
    "health {}",
    "health --late {}",
    "pause {} --new",
    "jobs --state {}",
    "job {}",
    "worker {}",
    "worker tasks:mq --log-level {}",
    "dash {}",
    "dash --password-file {}",
    "send {} job",
    "cron {}",
)


@pytest.mark.parametrize("userinfo", [":sesame", "sesame", "ada:open/'sesame\\@", "ada:open sesame"])
def test_no_command_prints_it(run_cli: Any, userinfo: str) -> None:
    for line in LINES:
        for more in ((), ("--json",)):
            result = run_cli(*(word.format(f"redis://{userinfo}@127.0.0.1:1/0") for word in line.split()), *more)
            assert result.code == 2, line
            assert "sesame" not in result.out + result.err, line
