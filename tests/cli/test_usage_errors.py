"""A usage error is one line that suggests the closest valid input, with exit code 2."""

from __future__ import annotations

import json
from typing import Any

import pytest

WRONG = [
    (("jobs", "mail", "--limit", "0"), "--most is '0'; a whole number, 1 or more, is allowed"),
    (("jobs", "mail", "-n", "x"), "--most is 'x'; a whole number, 1 or more, is allowed"),
    (
        ("stats", "--watch", "nan"),
        "--watch is 'nan'; a number of seconds, 0.1 or more, is allowed, or a span such as 30s, 5m or 1h30m",
    ),
    (("worker", "tasks:mq", "--log-level", "inf"), "--log-level is 'inf'; nearest: 'info'"),
    (("worker", "tasks:mq", "--log-format", "jsn"), "--log-format is 'jsn'; nearest: 'json'"),
    (("worker", "tasks:mq", "--log-format", "it's"), "--log-format is \"it's\"; nearest: 'json', 'text'"),
    (("retry",), "echomq has no command 'retry'; write echomq job ID --retry"),
    (("jobs", "--state", "failed"), "there is no state 'failed': use 'dead', or 'retrying' for jobs that"),
    (("wroker",), "echomq has no command 'wroker'; nearest: 'worker', 'workers'"),
    (("module", "pth"), "echomq module has no command 'pth'; nearest: 'path'"),
    (("--versio",), "echomq has no option '--versio'; nearest: '--version'"),
    (("jobs", "mail", "--stat", "dead"), "echomq jobs has no option '--stat'; nearest: '--state', '--text'"),
    (("jobs", "mail", "--x\ny"), "echomq jobs has no option '--x\\ny'; nearest: "),
    (("jobs", "mail", "--limit"), "--limit needs a value, see --help"),
    (("server", "--durable=3"), "--durable takes no value"),
    (("pause",), "QUEUE is missing: echomq pause QUEUE, see echomq pause --help"),
    (("jobs", "mail", "a", "b"), "'a b' is unexpected: echomq jobs takes [QUEUE], see echomq jobs --help"),
    (("queues", "a", "b"), "'b' is unexpected: echomq queues takes [QUEUE], see echomq queues --help"),
    (("job", "x", "--promot"), "echomq job has no option '--promot'; nearest: '--remove'"),
    (("module", "path", "x"), "'x' is unexpected: echomq module path takes no argument, see echomq module path --help"),
]


@pytest.mark.parametrize(("argv", "message"), WRONG, ids=lambda each: " ".join(each) if isinstance(each, tuple) else "")
def test_usage_error_exits_2_with_one_line(argv: tuple[str, ...], message: str, run_cli: Any) -> None:
    done = run_cli(*argv)
    assert (done.code, done.out) == (2, "")
    assert len(done.err.splitlines()) == 1
    assert done.err.startswith(f"echomq: {message}")


@pytest.mark.parametrize("argv", [argv for argv, _ in WRONG if argv[0] in ("jobs", "dead", "stats", "queues")])
def test_json_flag_reports_the_same_usage_error_as_text(argv: tuple[str, ...], run_cli: Any) -> None:
    reply = run_cli(argv[0], "--json", *argv[1:])
    assert reply.code == 2
    assert reply.err == f"echomq: {json.loads(reply.out)['error']}\n"
    assert reply.err == run_cli(*argv).err


@pytest.mark.parametrize("argv", [(), ("module",)])
def test_missing_command_prints_help_and_exits_2(argv: tuple[str, ...], run_cli: Any) -> None:
    done = run_cli(*argv)
    assert (done.code, done.out) == (2, "")
    assert "Examples:" in done.err
