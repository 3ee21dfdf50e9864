"""A URL in the wrong place of a command line is not printed with its password."""

from __future__ import annotations

import pytest

from support.cli_fixtures import RunCli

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
    "worker missing_module:mq --log-level {}",
    "worker missing_module:mq --queue {}",
    "dash {}",
    "dash --password-file {}",
    "send {} job",
    "cron {}",
)


@pytest.mark.table
@pytest.mark.parametrize(
    "rest", [":sesame@{}", "sesame@{}", "ada:open/'=sesame\\@@{}", "ada:open sesame@{}", "{}?password=sesame"]
)
def test_misplaced_url_password_is_never_printed(run_cli: RunCli, rest: str) -> None:
    url = "redis://" + rest.format("127.0.0.1:1/0")
    for line in LINES:
        for more in ((), ("--json",)):
            result = run_cli(*(word.format(url) for word in line.split()), *more)
            assert result.code == 2, line
            assert "sesame" not in result.out + result.err, line


def test_url_password_is_masked_in_an_echoed_filter(run_cli: RunCli) -> None:
    assert "redis://***@127.0.0.1:1" in run_cli("history", "--name", "redis://:sesame@127.0.0.1:1").out
