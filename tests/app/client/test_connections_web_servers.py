"""Under uWSGI and gunicorn, each request sends its own job and gets that job's result."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from echomq.identity import parse
from echomq.identity.snowflake import MAX_NODE, SEQUENCE_BITS
from support.servers import Server
from support.subprocesses import NOTING, SOURCE, Process, noted
from support.web import over_http

TASKS = f"""{NOTING}
@mq.job
async def echo(number: int) -> int:
    note("ran", number)
    return number
"""

WEB = """
import os
from tasks import echo

if os.environ["AT_IMPORT"]:
    echo.cron("0 3 1 1 *", name="yearly").register(-1)

def application(environ, start_response):
    job = echo.enqueue(int(environ["PATH_INFO"][1:]))
    body = f"{job.get(timeout=3_600)} {job.id} {os.getpid()}".encode()
    start_response("200 OK", [("Content-Length", str(len(body)))])
    return [body]
"""

UWSGI = ("-c", "import pyuwsgi; pyuwsgi.run()", "--master", "--processes=4", "--die-on-term", "--need-app")
UWSGI += ("--module=web", "--http-socket=fd://{fd}", "--disable-logging")
GUNICORN = ("-m", "gunicorn", "--workers=2", "--bind=fd://{fd}", "--timeout=0", "--graceful-timeout=1", "web")

HOSTS = {
    "uwsgi": (UWSGI, True),
    "uwsgi with threads": ((*UWSGI, "--threads=3"), True),
    "gunicorn": (GUNICORN, True),
    "gunicorn preloaded": ((*GUNICORN, "--preload"), True),
    "gunicorn gevent": ((*GUNICORN, "--worker-class=gevent"), True),
    "gunicorn gevent preloaded": ((*GUNICORN, "--worker-class=gevent", "--preload"), True),
    "gunicorn gevent preloaded unconnected": ((*GUNICORN, "--worker-class=gevent", "--preload"), False),
}
"""Each command, and whether the application uses the server while it loads."""


@contextmanager
def serving(command: tuple[str, ...], folder: Path, **environment: str) -> Iterator[str]:
    """Run a web server on a socket that listens already, so that a request waits for it to start."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        web = subprocess.Popen(
            [sys.executable, *(word.format(fd=listener.fileno()) for word in command)],
            cwd=folder,
            env=os.environ | {"PYTHONPATH": SOURCE, "HOME": str(folder)} | environment,
            stdin=subprocess.DEVNULL,
            pass_fds=[listener.fileno()],
            start_new_session=True,
        )
        try:
            yield f"http://127.0.0.1:{listener.getsockname()[1]}"
        finally:
            os.killpg(web.pid, signal.SIGKILL)  # the group that was made for it
            web.wait()


@pytest.mark.slow
@pytest.mark.parametrize("host", HOSTS)
def test_each_request_has_its_own_job_and_result(server: Server, queue: str, tmp_path: Path, host: str) -> None:
    command, connects = HOSTS[host]
    (tmp_path / "web.py").write_text(WEB)
    environment = {"ECHOMQ_URL": server.url, "QUEUE": queue, "AT_IMPORT": "yes" * connects}
    with (
        closing(Process(tmp_path, TASKS, server, queue)),
        serving(command, tmp_path, **environment) as url,
        ThreadPoolExecutor(8) as visitors,
    ):
        replies = list(visitors.map(lambda number: over_http(url, f"/{number}").body.decode().split(), range(200)))
    assert [reply[:1] for reply in replies] == [[str(number)] for number in range(200)]
    assert sorted(number for number, _ in noted(tmp_path / "ran")) == list(range(200))
    nodes = {(parse(job_id).snowflake >> SEQUENCE_BITS & MAX_NODE, pid) for _, job_id, pid in replies}
    assert len(nodes) == len(dict(nodes)), "no two processes mint with one node"
