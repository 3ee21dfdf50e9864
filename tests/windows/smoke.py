"""What people do on Windows, with a Python for Windows under Wine. Only `make test-windows` runs this file.

The server and this side of each test run on Linux. `test_lacking_calls.py` is the part that needs no Wine.
"""

from __future__ import annotations

import re
import shutil
import time
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from echomq import EchoMQ, JobFailed
from support.examples import ROOT
from support.wine import Program

pytestmark = pytest.mark.deadline(180)

TASKS = """
import asyncio, ctypes, logging, os, subprocess, sys, time
from pathlib import Path
from echomq import EchoMQ, Worker, current_job

mq = EchoMQ()

def hold(name):
    print(f"{name} began", flush=True)
    while not Path("go").exists():
        time.sleep(0.02)
    return name

def greet(text):
    print(text, flush=True)
    return os.getpid()

for kind, options in (("thread", {}), ("process", {"process": True})):
    mq.job(name=f"greet.{kind}", **options)(lambda text: greet(text))
    mq.job(name=f"hold.{kind}", **options)(lambda kind=kind: hold(kind))

@mq.job(name="greet.async")
async def greet_async(text):
    return greet(text)

@mq.job(name="hold.async")
async def hold_async():
    print("async began", flush=True)
    while not Path("go").exists():
        await asyncio.sleep(0.02)
    return "async"

@mq.job(name="starts", process=True, max_attempts=1, timeout=600)
def starts():
    subprocess.Popen([sys.executable, "-c", "import time; print('child began', flush=True); time.sleep(600)"])
    ctypes.PyDLL("kernel32").Sleep(600_000)  # with the GIL

@mq.job(name="crashes", process=True, max_attempts=1)
def crashes():
    ctypes.windll.kernel32.TerminateProcess(ctypes.c_void_p(-1), 0xC0000005)

@mq.job(name="stuck", timeout=0.1, max_attempts=1)
def stuck():
    time.sleep(600)

@mq.job(name="resumes", process=True)
def resumes():
    job = current_job()
    first = job.step("first", greet, "a step")
    job.sleep("nap", seconds=0.1)
    return first

@mq.batch(name="doubles", queue="batches", size=10, process=True)
def doubles(numbers: list[int]) -> list[int]:
    return [2 * each for each in numbers]

@mq.job(name="counts", process=True)
def counts():
    yield from range(3)

if __name__ == "__main__":
    logging.basicConfig(level="INFO")
    Worker(mq, lease=2).run()
"""
KINDS = ("async", "thread", "process")
WORKER = ("echomq", "worker", "tasks:mq")
Run = Callable[..., Program]


@pytest.fixture
def url(start_server) -> str:
    return start_server(tcp=True).tcp_url


@pytest.fixture
def run(tmp_path: Path, url: str) -> Iterator[Run]:
    (tmp_path / "tasks.py").write_text(TASKS)
    started: list[Program] = []

    def start(*words: str, **options) -> Program:
        started.append(Program(*words, **{"folder": tmp_path, "ECHOMQ_URL": url} | options))
        return started[-1]

    yield start
    for each in started:
        each.close()


@pytest.fixture
def send(url: str) -> Iterator[Callable]:
    with EchoMQ(url) as mq:
        yield (
            lambda name, *args, queue="default", **options: (
                mq.remote(name, queue=queue).options(**options).enqueue(*args)
            )
        )


def page(address: str, data: bytes | None = None) -> str:
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(address, data, timeout=60) as answer:
        return answer.read().decode()


# Workers


def test_readme_first_job_example_runs(run: Run, tmp_path: Path) -> None:
    (tmp_path / "tasks.py").write_text(re.findall(r"(?s)```python\n(.*?)```", (ROOT / "README.md").read_text())[0])
    assert "waits for a worker" in run("python", "tasks.py").wait()
    assert "to ada@example.org: It works" in run(*WORKER, "--burst").wait()


def test_each_kind_of_job_runs_and_prints_utf8(run: Run, send) -> None:
    pids = {kind: send(f"greet.{kind}", f"東京 {kind}") for kind in KINDS}
    resumes, counts = send("resumes"), send("counts")
    doubles = [send("doubles", n, queue="batches") for n in range(5)]
    worker = run(*WORKER)
    assert pids["async"].get(100) == pids["thread"].get(100) != pids["process"].get(100)
    for kind in KINDS:
        worker.says(f"東京 {kind}")
    assert resumes.get(100)
    assert worker.output.count("a step") == 1
    assert counts.get(100) == [0, 1, 2]
    assert [each.get(100) for each in doubles] == [0, 2, 4, 6, 8]


def test_a_crash_or_a_timeout_ends_only_the_job_process_and_its_children(run: Run, send) -> None:
    crashes, starts = send("crashes"), send("starts", timeout=5)
    output = run(*WORKER, "--burst").wait()  # a child that was left would keep the pipe open
    assert "child began" in output
    assert "status 0xc0000005" in output
    assert crashes.state() != "completed"
    with pytest.raises(JobFailed, match=r"(?i)timeout"):
        starts.get(10)


def test_workers_are_replaced_at_max_jobs_and_too_low_max_rss_exits_2(run: Run, send) -> None:
    jobs = [send("greet.thread", "hi") for _ in range(6)]
    run(*WORKER, "--processes", "2", "--max-jobs", "2", "--max-rss", "500M", "--burst").wait()
    assert len({job.get(10) for job in jobs}) >= 3
    assert "before its first job" in run(*WORKER, "--max-rss", "1M").wait(2)


def test_a_stuck_worker_is_replaced(run: Run, send) -> None:
    send("stuck")
    after = send("greet.thread", "hi")
    worker = run(*WORKER, "--concurrency", "1")
    assert after.get(100)
    worker.says("worker 1 is process", times=2)


def test_reload_restarts_the_worker_with_changed_code(run: Run, send, tmp_path: Path) -> None:
    worker = run(*WORKER, "--reload")
    assert send("greet.thread", "hi").get(100) != "new"
    (tmp_path / "tasks.py").write_text(TASKS.replace("return os.getpid()", "return 'new'"))
    worker.says("serving", times=2)
    assert send("greet.thread", "hi").get(100) == "new"


STOPPED = pytest.mark.parametrize("command", [WORKER, ("python", "tasks.py")], ids=["command", "script"])


def holding(run: Run, send, command: tuple[str, ...]) -> tuple[Program, list]:
    jobs = [send(f"hold.{kind}") for kind in KINDS]
    worker = run(*command, console=True)
    for kind in KINDS:
        worker.says(f"{kind} began")
    return worker, jobs


@STOPPED
def test_ctrl_c_lets_running_jobs_finish(run: Run, send, tmp_path: Path, command) -> None:
    worker, jobs = holding(run, send, command)
    worker.press_ctrl_c()
    worker.says("have 30 s to")
    (tmp_path / "go").touch()
    worker.wait()
    assert tuple(job.get(10) for job in jobs) == KINDS


@STOPPED
def test_second_ctrl_c_releases_running_jobs(run: Run, send, command) -> None:
    worker, jobs = holding(run, send, command)
    worker.press_ctrl_c()
    worker.says("have 30 s to")
    time.sleep(0.55)  # or it would count as a duplicate
    worker.press_ctrl_c()
    assert re.search("received (SIGINT again|a second stop request)", worker.wait())
    assert [job.state() for job in jobs] == ["pending"] * 3


def test_the_jobs_of_a_killed_worker_run_again_and_its_processes_end(run: Run, send, tmp_path: Path) -> None:
    jobs, starts = [send("hold.async"), send("hold.thread")], send("starts")
    worker = run("python", "tasks.py")
    for name in ("async", "thread", "child"):
        worker.says(f"{name} began")
    worker.process.kill()
    worker.wait(None)
    starts.cancel()
    (tmp_path / "go").touch()
    run("python", "tasks.py")
    assert [job.get(100) for job in jobs] == ["async", "thread"]


def test_worker_runs_and_stops_on_the_selector_event_loop(run: Run, send, tmp_path: Path) -> None:
    policy = "asyncio.set_event_loop_policy(asyncio.WindowsSelectorEventLoopPolicy())\n"
    (tmp_path / "tasks.py").write_text(TASKS.replace("mq = EchoMQ()\n", f"{policy}mq = EchoMQ()\n"))
    worker, jobs = holding(run, send, ("python", "tasks.py"))
    worker.press_ctrl_c()
    worker.says("have 30 s to")
    (tmp_path / "go").touch()
    worker.wait()
    assert tuple(job.get(10) for job in jobs) == KINDS


@pytest.mark.parametrize(
    "wait",
    ["tasks.stuck.enqueue().get()", "list(tasks.mq.connection().subscribe('channel').__enter__())"],
    ids=["result", "subscription"],
)
def test_ctrl_c_interrupts_a_wait(run: Run, wait: str) -> None:
    program = f"""
import threading, tasks
threading.Timer(2, lambda: print("waiting", flush=True)).start()
{wait}
"""
    waiting = run("python", "-c", program, console=True)
    waiting.says("waiting")
    waiting.press_ctrl_c()
    assert "KeyboardInterrupt" in waiting.wait(None)


# Commands and the dashboard


def test_send_job_cron_health_and_queues_commands_succeed(run: Run) -> None:
    sent = run("echomq", "send", "greet.thread", "東京", "--app", "tasks:mq", LC_ALL="C.UTF-8").wait()
    assert "東京" in run("echomq", "job", sent.split()[-1], "--payload", "--app", "tasks:mq").wait()
    assert "Asia/Tokyo" in run("echomq", "cron", "0 9 * * *", "--tz", "Asia/Tokyo").wait()
    run(*WORKER).says("serving")
    run("echomq", "health", "--here").wait()
    assert "default" in run("echomq", "queues").wait()


def test_command_exits_quietly_on_a_broken_pipe(run: Run) -> None:
    program = """
import os, subprocess, sys
reading, writing = os.pipe()
os.close(reading)
subprocess.run([sys.executable, "-u", "-m", "echomq", "cron", "@daily"], stdout=writing)
"""
    assert run("python", "-c", program).wait() == ""


def test_timestamps_beyond_the_c_library_range_are_converted(run: Run) -> None:
    program = """
from zoneinfo import ZoneInfo
from echomq.times.milliseconds import local_and_utc
from echomq.timetables.wall_clock import offset_at
print(offset_at(ZoneInfo("Asia/Tokyo"), 10**11), local_and_utc(10**14))
"""
    assert run("python", "-c", program).wait().startswith("32400 5138-11-16")


def test_conformance_command_passes(run: Run) -> None:
    run("echomq", "conformance").wait()


def test_dashboard_serves_pages_rejects_a_busy_port_and_stops_on_ctrl_c(run: Run, send) -> None:
    send("greet.thread", "hi")
    dash = run("echomq", "dash", "tasks:mq", "--port", "0", console=True)
    dash.says("http://")
    address = re.findall(r"http://\S+/", dash.output)[0]
    port = re.findall(r":(\d+)/", address)[0]
    assert "default" in page(address)
    assert "pass a different --port" in run("echomq", "dash", "tasks:mq", "--port", port).wait(1)
    dash.press_ctrl_c()
    dash.wait()


@pytest.mark.parametrize("words", [("worker", "tasks:mq"), ("queues",), ("demo",), ("server",)], ids=" ".join)
def test_command_without_a_url_exits_1_and_suggests_wsl_or_docker(run: Run, words) -> None:
    output = run("echomq", *words, ECHOMQ_URL="").wait(1)
    assert "WSL or Docker" in output
    assert "Traceback" not in output


# Tests and examples


def test_pytest_fixtures_example_passes(run: Run, url: str, tmp_path: Path) -> None:
    folder = shutil.copytree(ROOT / "examples" / "testing", tmp_path / "testing")
    assert "5 passed" in run("python", "-m", "pytest", "--echomq-url", url, folder=folder).wait()


def test_django_shop_example_passes_its_tests_and_stops_on_ctrl_c(run: Run, url: str, tmp_path: Path) -> None:
    folder = shutil.copytree(ROOT / "examples" / "django_shop", tmp_path / "shop", ignore=lambda *_: ["db.sqlite3"])
    assert "OK" in run("python", "manage.py", "test", "shop", folder=folder, ECHOMQ_TEST_URL=url).wait()
    shop = run("python", "run.py", "0", folder=folder, console=True, PYTHONUNBUFFERED="1")
    shop.says("serving")
    shop.says("Starting WSGI development server")
    shop.press_ctrl_c()
    assert "received a stop request" in shop.wait()


@pytest.mark.parametrize("name", ["around", "codec", "flows", "options", "quickstart", "results", "schedules"])
def test_example_script_runs_successfully(run: Run, name: str) -> None:
    assert run("python", f"examples/{name}.py", folder=ROOT).wait()
