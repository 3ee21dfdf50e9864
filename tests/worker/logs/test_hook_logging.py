"""Logging that a startup hook sets up takes effect in `echomq worker`, and no line is printed twice."""

from __future__ import annotations

import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from support.servers import Server
from support.subprocesses import cli

TASKS = """
import atexit, logging, logging.config, logging.handlers, queue, sys
from logging import basicConfig
from echomq import EchoMQ

mq = EchoMQ("{url}", default_queue="{queue}")
root, shop = logging.getLogger(), logging.getLogger("shop")

class Bridge(logging.Handler):
    def emit(self, record):
        print(self.format(record), flush=True)

def queued(*handlers):
    listener = logging.handlers.QueueListener(queue.Queue(), *handlers)
    listener.start()
    atexit.register(listener.stop)
    return logging.handlers.QueueHandler(listener.queue)

def to_stdout(**more):
    handlers = dict(own={{"class": "logging.StreamHandler", "stream": sys.stdout}})
    logging.config.dictConfig(dict(version=1, handlers=handlers, disable_existing_loggers=False, **more))

@mq.lifespan
def set_up():
    {set_up}
    shop.warning("said by the hook")
    yield

@mq.job(name="work", max_attempts=1, process={process})
def work():
    {in_job}
    shop.info("said by the job")
    return 1 / 0

@mq.job(name="rest")
def rest(): ...
"""
LINES = ("said by the hook", "said by the job", "rest attempt 1 done", "work attempt 1 dead", "return 1 / 0")
ONCE, NEVER = [1] * len(LINES), [0] * len(LINES)

Run = Callable[..., subprocess.CompletedProcess[str]]


@pytest.fixture
def run(tmp_path: Path, server: Server, queue: str, mq) -> Run:
    """Runs a burst of the two jobs, with these statements in the hook and in the job that fails."""

    def run(set_up: str, *flags: str, process: bool = False, in_job: str = "") -> subprocess.CompletedProcess[str]:
        code = TASKS.format(url=server.url, queue=queue, set_up=set_up, process=process, in_job=in_job)
        (tmp_path / "tasks.py").write_text(code)
        for name in ("work", "rest"):
            mq.remote(name).enqueue()
        done = cli("worker", "tasks:mq", "--burst", *flags, folder=tmp_path)
        assert done.returncode == 0, done.stderr
        return done

    return run


def counts(text: str) -> list[int]:
    return [text.count(line) for line in LINES]


@pytest.mark.slow
@pytest.mark.parametrize(
    "set_up",
    [
        "logging.basicConfig(stream=sys.stdout)",
        "basicConfig(stream=sys.stdout, level='INFO')",
        "basicConfig(handlers=[Bridge()], level='INFO', force=True)",
        "logging.info('before'); basicConfig(stream=sys.stdout)",
        "to_stdout(root=dict(handlers=['own'], level='INFO'))",
        "root.addHandler(logging.StreamHandler(sys.stdout))",
        "root.addHandler(Bridge())",
        "root.addHandler(queued(Bridge()))",
    ],
)
def test_logging_configured_in_a_hook_replaces_the_workers_handler(run: Run, set_up: str) -> None:
    done = run(set_up)
    assert (counts(done.stdout), counts(done.stderr)) == (ONCE, NEVER)


@pytest.mark.slow
@pytest.mark.parametrize(("flags", "process", "hooks"), [((), False, 1), (("-p2",), False, 2), ((), True, 2)])
def test_hook_logging_applies_in_every_process(
    run: Run, tmp_path: Path, flags: tuple[str], process: bool, hooks: int
) -> None:
    done = run("basicConfig(filename='own.log', level='INFO')", "--pool=1", *flags, process=process)
    assert (counts((tmp_path / "own.log").read_text()), counts(done.stderr)) == ([hooks, *ONCE[1:]], NEVER)


@pytest.mark.slow
def test_workers_handler_is_kept_when_a_hook_adds_only_non_console_handlers(run: Run, tmp_path: Path) -> None:
    done = run("root.addHandler(logging.FileHandler('own.log')); root.addHandler(logging.handlers.MemoryHandler(9))")
    assert (counts((tmp_path / "own.log").read_text()), counts(done.stderr)) == (ONCE, ONCE)


@pytest.mark.slow
@pytest.mark.parametrize(
    "set_up",
    [
        "logging.info('by the root logger')",
        "root.handlers[0].setLevel('INFO')",
        "root.handlers = [queued(*root.handlers)]",
    ],
)
def test_hook_can_use_or_wrap_the_workers_handler(run: Run, set_up: str) -> None:
    said = run(set_up).stderr
    assert counts(said) == ONCE
    assert "Z WARNING shop: said by the hook" in said
    assert ("Z INFO root: by the root logger" in said) == ("by the root" in set_up)


@pytest.mark.slow
def test_logger_with_a_console_handler_is_not_printed_twice(run: Run) -> None:
    done = run("to_stdout(loggers=dict(shop=dict(handlers=['own'])))")
    assert (counts(done.stdout), counts(done.stderr)) == ([1, 1, 0, 0, 0], [0, 0, 1, 1, 1])


@pytest.mark.slow
@pytest.mark.parametrize(("flags", "done_lines"), [((), 0), (("--log-level=info",), 1)])
def test_log_level_flag_overrides_the_level_set_by_a_hook(run: Run, flags: tuple[str], done_lines: int) -> None:
    said = run("basicConfig(stream=sys.stdout, level='WARNING')", *flags).stdout
    assert counts(said) == [1, 0, done_lines, 1, 1]


def test_log_format_flag_overrides_basic_config_with_a_warning(run: Run) -> None:
    done = run("basicConfig(stream=sys.stdout)", "--log-format=json")
    assert (counts(done.stdout), counts(done.stderr)) == (NEVER, ONCE)
    assert "basicConfig in a startup hook has no effect" in done.stderr


@pytest.mark.slow
def test_basic_config_in_a_job_does_nothing(run: Run) -> None:
    done = run("", in_job="basicConfig(stream=sys.stdout)")
    assert (counts(done.stdout), counts(done.stderr)) == (NEVER, ONCE)
