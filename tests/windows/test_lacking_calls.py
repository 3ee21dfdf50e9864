"""What Linux can show of other systems: EchoMQ works when the calls that they lack are taken away.

Child processes need Windows' own calls, so they are in `smoke.py`.
"""

from __future__ import annotations

import ast
import re
import signal
from contextlib import closing
from pathlib import Path

import pytest

import echomq
from echomq import EchoMQ
from support.servers import Server, wait_until
from support.subprocesses import Process, python

PACKAGE = Path(echomq.__file__).parent

AS_ON_WINDOWS = """
import os
os.supports_dir_fd.clear()  # read when shutil is imported; otherwise its rmtree would need O_NONBLOCK
os.process_cpu_count = os.cpu_count  # otherwise it would need sched_getaffinity

import asyncio, ctypes, select, shutil, signal, socket, ssl, subprocess, sys, sysconfig, tempfile, uuid, zoneinfo
import http.server, psutil, typer
from unittest.mock import MagicMock

def socketpair():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return socket.create_connection(listener.getsockname()), listener.accept()[0]

class Loop(asyncio.selector_events.BaseSelectorEventLoop):
    '''Without signal handlers and Unix sockets.'''

sysconfig.get_config_vars()
asyncio.get_event_loop_policy()._loop_factory, socket.socketpair = Loop, socketpair
sys.modules.update(dict.fromkeys(("fcntl", "resource", "termios", "pwd", "grp", "uvloop")))
sys.platform, signal.SIGBREAK, ctypes.WinDLL = "win32", signal.SIGQUIT, MagicMock()
for module, names in {
    os: "fork register_at_fork killpg waitid setsid getuid sched_getaffinity O_NOFOLLOW O_NONBLOCK O_CLOEXEC",
    select: "poll POLLIN POLLOUT PIPE_BUF",
    socket: "AF_UNIX",
    signal: "SIGHUP SIGKILL SIGALRM SIGCHLD SIGPIPE SIGQUIT SIGUSR1 SIGUSR2 SIGTTOU ITIMER_REAL ITIMER_VIRTUAL "
    "ITIMER_PROF alarm setitimer getitimer siginterrupt pthread_sigmask sigwait",
}.items():
    for name in names.split():
        vars(module).pop(name, None)  # macOS lacks some of them too
sys.stdout.reconfigure(encoding="cp1252")

from echomq import *
import echomq.testing

mq = EchoMQ(max_payload=1 << 25)

@mq.job(name="greet")
def greet(text):
    print(text[:10], flush=True)
    return len(text)

@mq.job(name="hangs")
async def hangs():
    print("began", flush=True)
    await asyncio.Event().wait()
"""


@pytest.fixture
def on_tcp(start_server) -> Server:
    return start_server(tcp=True)


def output_of(program: str, **environment: str) -> list[str]:
    done = python("-c", AS_ON_WINDOWS + program, **environment)
    assert done.returncode == 0, done.stderr
    return done.stdout.splitlines()


@pytest.mark.slow
def test_enqueue_worker_and_get_work_without_unix_calls(on_tcp: Server) -> None:
    program = """
jobs = [greet.enqueue("東京"), greet.enqueue("x" * 20_000_000), asyncio.run(greet.aenqueue("abc"))]
Worker(mq, burst=True, concurrency=1, max_rss=10**10).run()
print([job.get() for job in jobs])
"""
    assert output_of(program, ECHOMQ_URL=on_tcp.tcp_url) == ["東京", "x" * 10, "abc", "[2, 20000000, 3]"]


@pytest.mark.slow
def test_eager_and_testing_modes_work_without_unix_calls(on_tcp: Server) -> None:
    program = """
with mq.eager():
    greet.enqueue("eager")
with mq.testing():
    greet.after(hours=1).enqueue("later")
    mq.clock.advance(hours=1)
    mq.drain_blocking(raise_errors=True)
"""
    assert output_of(program, ECHOMQ_TEST_URL=on_tcp.tcp_url) == ["eager", "later"]


def test_second_ctrl_c_releases_the_running_job(on_tcp: Server, tmp_path: Path) -> None:
    tasks = AS_ON_WINDOWS + "import logging; logging.basicConfig(level='INFO'); Worker(mq, grace=3600).run()"
    process = Process(tmp_path, tasks, on_tcp, "default", url=on_tcp.tcp_url, command=("tasks.py",))
    with closing(process), EchoMQ(on_tcp.url) as mq:
        job = mq.remote("hangs", queue="default").enqueue()
        process.expect("began")
        process.signal(signal.SIGINT)
        wait_until(lambda: "will claim no more jobs" in process.log)
        assert job.state() == "active"
        process.signal_again(signal.SIGINT)
        assert process.wait() == 0, process.log
        assert job.state() == "pending"


@pytest.mark.slow
def test_round_trips_are_counted_without_a_unix_socket(on_tcp: Server) -> None:
    program = "from echomq.cli.program import run; run(['conformance', '--only', 'one_round_trip'])"
    assert "1 ok" in " ".join(output_of(program, ECHOMQ_URL=on_tcp.tcp_url))


@pytest.mark.slow
@pytest.mark.parametrize(
    "use",
    [
        "greet.enqueue('')",
        "mq.testing().__enter__()",
        "mq.use_server('unix:///run/valkey.sock'); greet.enqueue('')",
        "mq.use_server('unix:///run/valkey.sock'); asyncio.run(greet.aenqueue(''))",
        "mq.use_server('unix:///run/valkey.sock'); Worker(mq).run()",
    ],
)
def test_embedded_server_and_unix_socket_errors_suggest_wsl_or_docker(use: str) -> None:
    (said,) = output_of(f"try:\n    {use}\nexcept EchoMQError as error:\n    print(error)", ECHOMQ_URL="")
    assert all(word in said for word in ("WSL", "Docker", "valkey://", "ECHOMQ_TEST_URL"))


@pytest.mark.slow
def test_rss_without_procfs_is_the_current_size_not_the_peak() -> None:
    program = """
import os
from echomq._system import system

def refuse(*_):
    raise FileNotFoundError

os.open = refuse
spike = b"x" * 200_000_000
before = system.rss_bytes()
del spike
print(before - system.rss_bytes())
"""
    assert int(python("-c", program).stdout) > 150_000_000


def test_unix_and_windows_modules_define_the_same_names() -> None:
    def names(file: str) -> set[str]:
        body = ast.parse((PACKAGE / "_system" / file).read_text()).body
        found = {getattr(node, "name", "_") for node in body}
        found |= {node.target.id for node in body if isinstance(node, ast.AnnAssign)}
        return {name for name in found if not name.startswith("_")}

    assert names("unix.py") - names("windows.py") == {"SOCKET_PATH_BYTES"}  # only the embedded server asks for it
    assert names("windows.py") <= names("unix.py")


def test_only_the_system_package_checks_the_platform() -> None:
    asks = re.compile(r"sys\.platform|os\.name\b|platform\.system")
    assert {path.parent.name for path in PACKAGE.rglob("*.py") if asks.search(path.read_text())} == {"_system"}
