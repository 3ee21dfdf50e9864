"""With `--preload` the app is imported once, and its forks share no ids or connections and leave no process behind."""

from __future__ import annotations

import gzip
import os
import re
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import psutil
import pytest

from echomq import EchoMQ, InvalidInputError, metrics
from echomq._system import system
from echomq.app.app_loader import Address
from echomq.worker.lifecycle.preload import preloaded
from support import embedded
from support.embedded import alive
from support.postgres import Database
from support.requirements import require_linux
from support.servers import Server, wait_until
from support.subprocesses import NOTING, Process, Start, cli, noted, starting

TASKS = f"""{NOTING}
import atexit, random, subprocess
from echomq import mint

note("imported", int("ECHOMQ_PROCESS" in os.environ))
atexit.register(note, "exited", 0)
mq.connection()
mint()

@mq.on_startup
def begin() -> None:
    note("started", os.environ["ECHOMQ_PROCESS"])

def hold() -> int:
    note("held", os.getppid())
    while not (here / "go").exists():
        time.sleep(0.01)
    return os.getpid()

mq.job(name="held")(hold)

@mq.job(name="held_apart", process=True)
def held_apart() -> int:
    note("subprocess", subprocess.Popen(["sleep", "60"]).pid)
    return hold()

@mq.job(name="draws", process=True)
def draws() -> list:
    return [os.getpid(), random.random(), mint()]

@mq.job(name="hangs", process=True, timeout=0.05, max_attempts=1)
def hangs() -> None:
    time.sleep(600)

@mq.job(name="stuck", timeout=0.05, max_attempts=1)
def stuck() -> None:
    time.sleep(600)
"""


@pytest.fixture
def start(tmp_path: Path, server: Server, queue: str) -> Iterator[Start]:
    require_linux("--preload")
    with starting(tmp_path, TASKS, server, queue, signal.SIGINT) as start:
        yield lambda *options, more="": start("--preload", *options, tasks=TASKS + more)
        (tmp_path / "go").touch()  # after a failure, held jobs would otherwise outlast the test


def template_of(worker: Process) -> int:
    worker.wait_for_log("from the template, process")
    return worker.templates()[-1]


def pids(path: Path) -> list[int]:
    return [pid for _, pid in noted(path)]


def test_app_is_imported_once_for_workers_job_processes_and_their_replacements(
    start: Start, mq: EchoMQ, tmp_path: Path
) -> None:
    hung, jobs = mq.remote("hangs").enqueue(), [mq.remote("draws").enqueue() for _ in range(3)]
    worker = start("--processes=2", "--pool=1", "--max-jobs=1", "--burst")
    assert worker.wait() == 0
    assert noted(tmp_path / "imported") == [(0, worker.process.pid)]
    assert hung.state() == "dead"
    results = [job.get() for job in jobs]
    assert len({value for result in results for value in result}) == 9, "pids, random numbers and ids all differ"
    assert {number for number, _ in noted(tmp_path / "started")} <= {0, 1}
    assert {pid for pid, *_ in results} | {*worker.workers()} <= {*pids(tmp_path / "exited")}
    assert template_of(worker) not in pids(tmp_path / "exited")
    assert not psutil.pid_exists(template_of(worker))
    assert "threads" not in worker.log
    assert "connections" not in worker.log


@pytest.mark.slow
def test_job_process_has_its_number_its_workers_environment_and_its_own_numpy_seed(
    start: Start, tmp_path: Path
) -> None:
    more = """
import numpy.random
os.environ["REMOVED"] = "1"

@mq.on_startup
def draw() -> None:
    note("drawn", numpy.random.randint(2**62))
    note("environment", ("REMOVED" in os.environ) + 2 * ("ADDED" in os.environ))
    os.environ["ADDED"] = os.environ.pop("REMOVED", "")
"""
    worker = start("--pool=2", "--warm", "--burst", more=more)
    assert worker.wait() == 0
    assert "threads" not in worker.log, "the threads of NumPy's OpenBLAS end at a fork"
    assert sorted(number for number, _ in noted(tmp_path / "started")) == [0, 0, 1]
    assert [number for number, _ in noted(tmp_path / "environment")] == [1, 2, 2]
    assert len({number for number, _ in noted(tmp_path / "drawn")}) == 3


@pytest.mark.slow
def test_files_opened_at_import_work_in_forks_and_buffered_text_is_written_once(
    start: Start, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("PYTHONUNBUFFERED", raising=False)
    more = """
import threading

print("buffered")
files = [open(here / "shared", "a") for _ in range(40)]
unclosed = open(here / "unclosed", "a")

@mq.on_startup
def write() -> None:
    if len((here / "started").read_text().splitlines()) == 1:
        unclosed.write("by the worker")
        # A thread that is still ending at the exit would keep Python from flushing the file.
        atexit.register(lambda: [thread.join() for thread in threading.enumerate() if thread.daemon])
    for file in files:
        file.write("x")
        file.close()  # the worker then reuses these descriptors for its links
"""
    worker = start("--pool=1", "--warm", "--burst", more=more)
    assert worker.wait() == 0
    assert (tmp_path / "shared").read_text() == "x" * 80
    assert (tmp_path / "unclosed").read_text() == "by the worker"
    assert (worker.line(), worker.lines.empty()) == ("buffered", True)


@pytest.mark.slow
def test_forks_do_not_return_into_the_program_that_ran_the_command(tmp_path: Path, server: Server, queue: str) -> None:
    require_linux("--preload")
    program = "import sys\nfrom echomq.cli.program import run\ntry: run(sys.argv[1:])\nfinally: print('after')"
    words = ("worker", "tasks:mq", "--preload", "--max-jobs=9", "--pool=1", "--warm", "--burst")
    with closing(Process(tmp_path, TASKS, server, queue, *words, command=("-c", program))) as worker:
        assert worker.wait() == 0
        assert len(noted(tmp_path / "exited")) == 3
        assert (worker.line(), worker.lines.empty()) == ("after", True)


@pytest.mark.slow
@pytest.mark.parametrize(
    "hang",
    [
        "threading.Thread(target=time.sleep, args=(600,)).start()",
        "atexit.register(lambda first=os.getpid(): os.getpid() == first and time.sleep(600))",
    ],
    ids=["thread", "atexit"],
)
def test_supervisor_exits_although_something_from_the_import_never_ends(start: Start, hang: str) -> None:
    short_margin = "from echomq.worker.lifecycle import own_process\nown_process.MARGIN_S = 0.5"
    more = f"import threading\n{short_margin}\n{hang}\n"
    supervisor = start("--max-jobs=9", "--burst", more=more)
    assert supervisor.wait() == 1
    assert "the supervisor is exiting without waiting any longer" in supervisor.log


@pytest.mark.slow
def test_tcp_connection_from_the_import_is_closed_in_forks_and_still_works_in_the_worker(
    start: Start, tmp_path: Path
) -> None:
    more = """
import socket
listener = socket.create_server(("127.0.0.1", 0))
client = socket.create_connection(listener.getsockname())
(peer := listener.accept()[0]).sendall(b"xx")
socket.setdefaulttimeout(600)

@mq.on_startup
def read() -> None:
    assert os.get_blocking(client.fileno()) and listener.getsockname()[1] and socket.getdefaulttimeout() == 600
    note("received", len(client.recv(1)))
"""
    assert start("--pool=1", "--warm", "--burst", more=more).wait() == 0
    assert [count for count, _ in noted(tmp_path / "received")] == [1, 0]


@pytest.mark.slow
def test_forks_lose_only_connections_to_named_sockets_and_one_warning_names_those(start: Start, tmp_path: Path) -> None:
    more = """
import socket
name = f"\\0{os.environ['QUEUE']}-{os.getpid()}"

def connect(name, kind=socket.SOCK_STREAM):
    listener, client = socket.socket(socket.AF_UNIX, kind), socket.socket(socket.AF_UNIX, kind)
    listener.bind(name)
    kind == socket.SOCK_DGRAM or listener.listen()
    client.connect(name)
    return client, listener

sockets = {
    "database": connect("database.sock"),
    "abstract": connect(name),
    "datagram": connect("syslog.sock", socket.SOCK_DGRAM),
    "pair": socket.socketpair(),
    "stream": connect("journal.sock"),
}
os.dup2(sockets["stream"][0].fileno(), 1)
asyncio.run(mq.queue(os.environ["QUEUE"]).ainfo())

@mq.on_startup
def write() -> None:
    for what, (client, _) in sockets.items():
        try:
            note(what, client.send(b"x"))
        except BrokenPipeError:
            note(what, 0)
"""
    worker = start("--pool=1", "--warm", "--burst", more=more)
    assert worker.wait() == 0
    kinds = ("database", "abstract", "datagram", "pair", "stream")
    sent = {what: [count for count, _ in noted(tmp_path / what)] for what in kinds}
    assert sent == {"database": [1, 0], "abstract": [1, 0], "datagram": [1, 1], "pair": [1, 1], "stream": [1, 1]}
    (warning,) = (line for line in worker.log.splitlines() if "WARNING" in line)
    assert re.search(r"left open: @[\w-]+, database\.sock\. ", warning)


def test_no_job_gets_another_jobs_row_after_a_query_at_import_over_a_unix_socket(
    start: Start, mq: EchoMQ, postgres: Database
) -> None:
    more = f"""
import sqlalchemy as sa
engine = sa.create_engine({postgres.url!r}, pool_pre_ping=True)
engine.connect().close()

@mq.job(name="select", process=True, max_attempts=1)
def select(number: int) -> list:
    with engine.connect() as db:
        return [*db.execute(sa.text(f"select {{number}}, pg_backend_pid()")).one(), os.getpid()]
"""
    jobs = mq.enqueue_many(mq.remote("select").s(number) for number in range(20))
    worker = start("--pool=2", "--warm", "--burst", more=more)
    assert worker.wait() == 0
    numbers, backends, processes = zip(*(job.get(0) for job in jobs), strict=True)
    assert numbers == tuple(range(20))
    assert len({*backends}) == len({*processes})
    assert f"{postgres.postgres.folder}/.s.PGSQL" in worker.log


@pytest.mark.slow
def test_warning_names_the_imports_native_and_python_threads(start: Start) -> None:
    more = """
import ctypes, threading
libc, thread = ctypes.CDLL(None), ctypes.c_void_p()
libc.pthread_create(ctypes.byref(thread), None, libc.pause, None)
libc.pthread_setname_np(thread, b"compute (0)")
threading.Thread(target=time.sleep, args=(600,), name="poller", daemon=True).start()
"""
    worker = start("--burst", more=more)
    assert worker.wait() == 0
    (warning,) = (line for line in worker.log.splitlines() if "WARNING" in line)
    assert all(words in warning for words in (": poller, compute (0) (native). ", "Polars", "OpenMP"))


@pytest.mark.slow
def test_sighup_replaces_workers_with_forks_of_the_same_code(start: Start, tmp_path: Path) -> None:
    worker = start("--processes=2")
    wait_until(lambda: worker.log.count("serving") == 2, what="both workers")
    (tmp_path / "tasks.py").write_text("1 / 0")
    worker.signal(signal.SIGHUP)
    wait_until(lambda: worker.log.count("serving") == 4, what="both replacements")
    assert len(noted(tmp_path / "imported")) == 1


@pytest.mark.slow
@pytest.mark.parametrize("options", [(), ("--max-jobs=99",)], ids=["alone", "supervised"])
def test_killed_template_loses_no_job_and_new_processes_import_the_app(
    start: Start, mq: EchoMQ, tmp_path: Path, options: tuple[str, ...]
) -> None:
    in_thread, apart = mq.remote("held").enqueue(), mq.remote("held_apart").enqueue()
    worker = start("--pool=1", "--grace=600", *options)
    wait_until(lambda: len(noted(tmp_path / "held")) == 2, what="both jobs")
    template, first_runs = template_of(worker), pids(tmp_path / "held")
    ((subprocess, job_process),) = noted(tmp_path / "subprocess")
    os.kill(template, signal.SIGKILL)
    wait_until(lambda: not alive(job_process) and not alive(subprocess), what="the end of the job process's group")
    (tmp_path / "go").touch()
    assert in_thread.get(40) in first_runs
    assert apart.get(40) in pids(tmp_path / "imported")[1:]
    worker.wait_for_log("the template of --preload has ended")
    wait_until(lambda: not psutil.pid_exists(template), what="the template is reaped")


@pytest.mark.slow
def test_stop_signal_to_the_template_does_not_cut_the_grace_period_short(
    start: Start, mq: EchoMQ, tmp_path: Path
) -> None:
    job = mq.remote("held_apart").enqueue()
    worker = start("--max-jobs=99", "--grace=600")
    wait_until(lambda: noted(tmp_path / "held"), what="the job")
    for pid in (template_of(worker), worker.process.pid):
        os.kill(pid, signal.SIGTERM)
    worker.wait_for_log("received a stop request")
    (tmp_path / "go").touch()
    assert worker.wait() == 0
    assert [job.get(0)] == pids(tmp_path / "held")


@pytest.mark.slow
def test_job_process_finishes_its_job_after_the_supervisor_is_killed(start: Start, mq: EchoMQ, tmp_path: Path) -> None:
    job = mq.remote("held_apart").enqueue()
    worker = start("--max-jobs=99", "--grace=600")
    wait_until(lambda: noted(tmp_path / "held"), what="the job")
    worker.signal(signal.SIGKILL)
    wait_until(
        lambda: mq.run(metrics.row(job.queue, job.id)).get("run", b"").endswith(b"stopping"), what="the worker stops"
    )
    (tmp_path / "go").touch()
    assert [job.get(40)] == pids(tmp_path / "held")
    wait_until(lambda: not any(map(alive, [template_of(worker), *pids(tmp_path / "started")])), what="no process")


@pytest.mark.slow
def test_killed_worker_leaves_no_process_although_a_jobs_fork_lives_on(
    start: Start, mq: EchoMQ, tmp_path: Path
) -> None:
    more = """
@mq.job(name="forks")
def forks() -> None:
    if not os.fork():
        ends_at = time.monotonic() + 300
        while not (here / "go").exists() and time.monotonic() < ends_at:
            time.sleep(0.01)
        os._exit(0)
"""
    mq.remote("held_apart").enqueue()
    worker = start(more=more)
    wait_until(lambda: noted(tmp_path / "held"), what="the job")
    mq.remote("forks").enqueue().get(40)
    others = [template_of(worker), *noted(tmp_path / "subprocess")[0]]
    worker.signal(signal.SIGKILL)
    wait_until(lambda: not any(map(alive, others)), what="no process")


@pytest.mark.slow
def test_stuck_workers_restart_ends_the_old_template_and_frees_its_port(
    start: Start, mq: EchoMQ, tmp_path: Path
) -> None:
    more = """
import socket
port = here / "port"
listener = socket.create_server(("127.0.0.1", int(port.read_text()) if port.exists() else 0))
port.write_text(str(listener.getsockname()[1]))
"""
    worker = start("--concurrency=1", more=more)
    before, *_ = mq.remote("draws").enqueue().get(40)
    mq.remote("stuck").enqueue()
    wait_until(lambda: len(worker.templates()) == 2, what="the restart")
    after, *_ = mq.remote("draws").enqueue().get(40)
    old, new = worker.templates()
    assert noted(tmp_path / "imported") == [(0, worker.process.pid)] * 2
    assert not psutil.pid_exists(old)
    assert not psutil.pid_exists(before)
    assert psutil.Process(after).ppid() == new


@pytest.mark.slow
def test_forks_use_the_embedded_server_that_the_import_started(tmp_path: Path, server: Server, queue: str) -> None:
    require_linux("--preload")
    tasks = TASKS.replace('os.environ["ECHOMQ_URL"], ', "") + "draws.enqueue()"
    options = ("--preload", "--processes=2", "--burst")
    with (
        embedded.folder() as home,
        closing(Process(tmp_path, tasks, server, queue, *options, url="", home=str(home))) as worker,
    ):
        assert worker.wait() == 0
        assert (worker.log.count("attempt 1 done"), embedded.starts(home)) == (1, 1), worker.log
        wait_until(lambda: embedded.is_free(home / "users.lock"), what="no process uses the server")


@pytest.mark.parametrize("driver", ["blocking", "async"])
def test_forks_share_no_connection_of_the_outboxs_engine(
    start: Start, postgres: Database, tmp_path: Path, driver: str
) -> None:
    more = f"""
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import create_async_engine
from echomq.outbox import Outbox

engine = {"sa.create_engine" if driver == "blocking" else "create_async_engine"}({postgres.url!r})
outbox = Outbox(mq, engine)

@mq.on_startup
async def query() -> None:
    def run() -> None:
        with getattr(engine, "sync_engine", engine).connect() as db:
            note("backends", db.scalar(sa.text("select pg_backend_pid()")))

    await sa.util.greenlet_spawn(run)

asyncio.run(query())
"""
    assert start("--max-jobs=9", "--pool=2", "--warm", "--burst", more=more).wait() == 0
    assert len({backend for backend, _ in noted(tmp_path / "backends")}) == 4


@pytest.fixture
def receiver() -> Iterator[tuple[int, list[str]]]:
    """An HTTP server on the loopback. Yields its port, and the bodies that it has received."""
    bodies: list[str] = []

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers["Content-Length"]))
            bodies.append((gzip.decompress(body) if self.headers["Content-Encoding"] == "gzip" else body).decode())
            self.send_response(200)
            self.send_header("Content-Length", "0")
            self.end_headers()

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server.server_port, bodies
        server.shutdown()


@pytest.mark.slow
def test_sentry_and_opentelemetry_report_from_every_fork_and_no_warning_names_their_threads(
    start: Start, mq: EchoMQ, receiver: tuple[int, list[str]], tmp_path: Path
) -> None:
    port, bodies = receiver
    more = f"""
import sentry_sdk.logger
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor, ConsoleSpanExporter
from echomq.opentelemetry import OpenTelemetry
from echomq.sentry import Sentry

sentry_sdk.init("http://key@127.0.0.1:{port}/1", shutdown_timeout=60, auto_enabling_integrations=False)
sentry_sdk.capture_message("at import")
sentry_sdk.logger.info("at import")
provider = TracerProvider()
exporter = ConsoleSpanExporter(out=open(here / "spans", "a"))
provider.add_span_processor(BatchSpanProcessor(exporter, schedule_delay_millis=10))
trace.set_tracer_provider(provider)
mq = EchoMQ(os.environ["ECHOMQ_URL"], default_queue=os.environ["QUEUE"], middleware=[Sentry(), OpenTelemetry()])

def fail() -> None:
    note("failing", 0)
    while (here / "failing").read_text().count("\\n") % 2:
        time.sleep(0.01)
    raise ValueError(f"in process {{os.getpid()}}.")

mq.job(name="fails", max_attempts=1)(fail)
mq.job(name="fails_apart", max_attempts=1, process=True)(fail)
"""
    worker = start("--processes=2", "--concurrency=1", more=more)
    for name, total in (("fails", 3), ("fails_apart", 5)):
        mq.remote(name).enqueue(), mq.remote(name).enqueue()
        wait_until(lambda total=total: "".join(bodies).count('"type":"event"') == total, what="Sentry's events")
    texts = {f"in process {pid}." for pid in pids(tmp_path / "failing")}
    assert len(texts) == 4
    assert all(text in "".join(bodies) for text in texts)
    wait_until(lambda: all(text in (tmp_path / "spans").read_text() for text in texts), what="the spans")
    assert "forked processes lack the threads" not in worker.log


@pytest.mark.slow
@pytest.mark.slow
def test_template_ends_quietly_if_its_parent_dies_before_it_reads_the_report() -> None:
    require_linux("--preload")
    program = """
import os, select
from echomq.worker.child_processes.template_process import fork_template
template = fork_template(print)
select.select([template._requests], [], [])
os._exit(0)
"""
    assert subprocess.run([sys.executable, "-c", program], capture_output=True, check=True).stderr == b""


@pytest.mark.repeated
def test_preload_is_refused_with_reload() -> None:
    done = cli("worker", "tasks:mq", "--preload", "--reload")
    assert done.returncode == 2
    assert "--preload and --reload cannot be combined: --preload imports the app only once" in done.stderr


def test_preload_is_refused_outside_linux_before_the_app_is_imported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(system, "CAN_PRELOAD", False)
    with pytest.raises(InvalidInputError, match="--preload needs Linux"), preloaded(Address("no_such_module:mq")):
        pass


DATADOG = """
import os
from pathlib import Path

class tracer:
    def start_span(name):
        with Path("spans").open("a") as file:
            print(0, os.getpid(), file=file)
"""
"""Stands in for `ddtrace.trace`, which would try to reach Datadog's agent."""


@pytest.mark.slow
def test_template_starts_one_datadog_span_before_it_forks(start: Start, mq: EchoMQ, tmp_path: Path) -> None:
    (tmp_path / "ddtrace").mkdir()
    (tmp_path / "ddtrace" / "__init__.py").touch()
    (tmp_path / "ddtrace" / "trace.py").write_text(DATADOG)
    worker = start(more="import ddtrace.trace")
    mq.job(name="draws")(lambda: None).enqueue().get(timeout=50)
    wait_until(worker.templates)
    assert noted(tmp_path / "spans") == [(0, *worker.templates())]
