"""A deploy moves the link `current`. Each release has its own code and its own virtual environment."""

import os
import shutil
import signal
import subprocess
import sysconfig
import time
import venv
from contextlib import ExitStack

import pytest

from support.requirements import require_linux
from support.servers import wait_until
from support.subprocesses import PATIENT_SOURCE

pytestmark = pytest.mark.slow

TASKS = """
import os, subprocess, sys, time
from echomq import EchoMQ, Worker
import library

RELEASE = {number}
mq = EchoMQ(default_queue=os.environ["QUEUE"], max_attempts=1)

def releases():
    import library.late, late, editable, on_variable
    program = "import library, on_variable; print(library.RELEASE, on_variable.RELEASE)"
    printed = subprocess.check_output(["python", "-c", program]).split()
    files = open("release").read(), open(os.environ["PWD"] + "/release").read() if "PWD" in os.environ else RELEASE
    modules = library, library.late, late, editable, on_variable
    numbers = *printed, *files, os.environ.get("COMMAND", RELEASE)
    return sorted({{RELEASE, *(each.RELEASE for each in modules), *map(int, numbers)}})

@mq.job(name="thread")
def thread(): return releases()

@mq.job(name="process", process=True)
def process(): return releases()

@mq.job(name="pid")
def pid(): return os.getpid()

@mq.job(name="added")
def added(): return __import__("only_in_2").RELEASE

@mq.job(name="hang", timeout=0.05)
def hang(): time.sleep(600)

if __name__ == "__main__":
    __import__("logging").basicConfig(level="INFO")
    Worker(mq).run()
"""

COMMAND = """
import os, library
from echomq.cli import main

os.environ["COMMAND"] = "{number}"
main()
"""


class Site:
    def __init__(self, root, server, mq, stack):
        self.root, self.current, self.mq, self._stack = root, root / "current", mq, stack
        self._environment = {name: value for name, value in os.environ.items() if name != "PWD"} | {
            "ECHOMQ_URL": server.url,
            "QUEUE": mq.default_queue,
            "PYTHONPATH": f"{PATIENT_SOURCE}:{self.current}/variable",
            "PATH": f"{self.current}/.venv/bin",
        }
        for number in (1, 2):
            self._build(number)
        self.deploy(1)

    def _build(self, number):
        release = self.root / str(number)
        venv.create(self.root / f"venv{number}", symlinks=True)
        (packages,) = self.root.glob(f"venv{number}/lib/*/site-packages")
        modules = [packages / "library/__init__.py", packages / "library/late.py", packages / "late.py"]
        modules += [release / "src/editable.py", release / "variable/on_variable.py", release / "2/only_in_2.py"]
        for path in modules:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(f"RELEASE = {number}")
        folders = [sysconfig.get_path("purelib"), self.current / "src", *([release / "2"] if number == 2 else [])]
        (packages / "paths.pth").write_text("\n".join(map(str, folders)))
        (release / ".venv").symlink_to(self.root / f"venv{number}")
        (release / "release").write_text(str(number))
        (release / "tasks.py").write_text(TASKS.format(number=number))
        (release / "command.py").write_text(COMMAND.format(number=number))

    def deploy(self, number):
        (self.root / "next").symlink_to(str(number))
        (self.root / "next").replace(self.current)

    def start(self, *words, python=None, **environment):
        log = self._stack.enter_context((self.root / "log").open("w"))
        command = [python or self.current / ".venv/bin/python", *words]
        env = self._environment | environment
        self.process = subprocess.Popen(command, cwd=self.current, env=env, stdin=subprocess.DEVNULL, stderr=log)
        self._stack.callback(lambda: print(self.log))
        self._stack.callback(self.process.wait)
        self._stack.callback(self.process.terminate)
        self.wait_for("job functions", 1)

    @property
    def log(self):
        return (self.root / "log").read_text()

    def wait_for(self, text, count):
        wait_until(lambda: self.log.count(text) >= count, what=f"{text!r} {count} times in the log")

    def run(self, name):
        return self.mq.remote(name).enqueue().get()

    def releases(self):
        return self.run("thread"), self.run("process")


@pytest.fixture
def site(tmp_path, server, mq):
    with ExitStack() as stack:
        (tmp_path / "disk").mkdir()
        (tmp_path / "srv").symlink_to("disk")  # a link that never moves
        yield Site(tmp_path / "srv", server, mq, stack)


WORKER = ("-m", "echomq", "worker", "tasks:mq")


@pytest.mark.parametrize("link_is_in", ["Python's path", "PWD"])
def test_only_sighup_follows_the_link(site, link_is_in):
    options = {"python": ".venv/bin/python", "PWD": str(site.current)} if link_is_in == "PWD" else {}
    site.start(*WORKER, "--max-jobs=100", **options)
    site.deploy(2)
    assert site.releases() == ([1], [1])
    os.kill(site.run("pid"), signal.SIGKILL)
    assert site.releases() == ([1], [1])

    site.process.send_signal(signal.SIGHUP)
    site.wait_for("job functions", 3)
    assert f"one at a time, in {site.root.resolve() / '2'}" in site.log
    site.deploy(1)
    for old in ("1", "venv1"):
        shutil.rmtree(site.root / old)
    assert (site.releases(), site.run("added")) == (([2], [2]), 2)
    os.kill(site.run("pid"), signal.SIGKILL)
    assert site.releases() == ([2], [2])


def test_sighup_keeps_the_workers_if_the_new_release_has_no_python_and_can_roll_back(site):
    site.start(*WORKER, "--max-jobs=100")
    pid = site.run("pid")
    site.deploy(3)
    site.process.send_signal(signal.SIGHUP)
    site.wait_for("the new release cannot start, so the workers stay", 1)
    assert site.run("pid") == pid
    for starts, number in enumerate((2, 1), 2):
        site.deploy(number)
        time.sleep(0.55)  # a signal that follows sooner counts as a duplicate; a busy machine only makes the gap longer
        site.process.send_signal(signal.SIGHUP)
        site.wait_for("job functions", starts)
        assert site.run("thread") == [number]


def test_sighup_keeps_the_workers_if_the_link_leads_nowhere(site):
    site.start(*WORKER, "--max-jobs=100", python=site.root / "venv1/bin/python", PWD=str(site.current))
    site.deploy(3)
    site.process.send_signal(signal.SIGHUP)
    site.wait_for("the new release cannot start, so the workers stay", 1)


def test_preload_keeps_its_release_after_sighup(site):
    require_linux("--preload")
    site.start(*WORKER, "--max-jobs=100", "--preload")
    site.deploy(2)
    site.process.send_signal(signal.SIGHUP)
    site.wait_for("job functions", 2)
    assert site.releases() == ([1], [1])


def test_worker_in_a_script_keeps_its_release(site):
    site.start(site.current / "tasks.py")
    site.deploy(2)
    assert site.releases() == ([1], [1])


def test_stuck_worker_restarts_in_its_release(site):
    site.start(site.current / "command.py", "worker", "tasks:mq", "--concurrency=1")
    site.deploy(2)
    site.mq.remote("hang").enqueue()
    site.wait_for("job functions", 2)
    assert site.releases() == ([1], [1])
