"""A rolling deploy from the last release to this tree, and its rollback, lose no job and run no scheduled time twice.

The last release is taken from git. Each release has a folder of its own, as in a container or a new environment.
"""

from __future__ import annotations

import json
import signal
from collections import Counter
from contextlib import ExitStack, closing
from itertools import product
from pathlib import Path
from typing import Any

import pytest

import echomq
from promises import last_release
from support.servers import Server, wait_until
from support.subprocesses import PATIENT_SOURCE, Process

TASKS = Path(__file__).with_name("rolling_tasks.py").read_text()
VERSIONS = {"old": last_release.VERSION, "new": echomq.__version__}
COMMANDS = {
    "worker": ("-m", "echomq", "worker", "tasks:mq", "--pool", "1"),
    "sender": ("-c", "import tasks; tasks.send()"),
}

STAGES = [
    {"worker": ["old"], "sender": ["old"]},
    {"worker": ["old", "new"], "sender": ["old"]},
    {"worker": ["old", "new"], "sender": ["old", "new"]},
    {"worker": ["new"], "sender": ["old", "new"]},
    {"worker": ["new"], "sender": ["new"]},
    {"worker": ["new", "old"], "sender": ["new", "old"]},
    {"worker": ["new", "old"], "sender": ["old"]},
    {"worker": ["old"], "sender": ["old"]},
]
"""The releases that run at each stage of the deploy and of the rollback."""


class Site:
    """The workers and senders of both releases, on one server."""

    def __init__(self, folder: Path, server: Server, stack: ExitStack) -> None:
        self._folder, self._server, self._stack = folder, server, stack
        self._paths = {"old": last_release.python_path(folder / "release"), "new": PATIENT_SOURCE}
        self._running: dict[tuple[str, str], Process] = {}
        (folder / "events").touch()

    def change_to(self, stage: dict[str, list[str]]) -> None:
        """Start what a stage adds, and then stop what it lacks, senders first."""
        wanted = [(role, release) for role, releases in stage.items() for release in releases]
        for role, release in wanted:
            if (role, release) not in self._running:
                self._running[role, release] = self._start(role, release)
        for key in sorted(self._running.keys() - wanted):
            process = self._running.pop(key)
            process.signal(signal.SIGTERM)
            assert process.wait(60) == 0, key

    def _start(self, role: str, release: str) -> Process:
        # Each process writes its own `tasks.py`, so that none reads the file while another one writes it.
        (folder := self._folder / f"{release} {role}").mkdir(exist_ok=True)
        tasks = TASKS.replace("IS_NEW = False", f"IS_NEW = {release == 'new'}")
        process = Process(folder, tasks, self._server, "", command=COMMANDS[role], python_path=self._paths[release])
        self._stack.callback(lambda: print(release, role, process.log[-5_000:]))  # shown if the test fails
        return self._stack.enter_context(closing(process))

    def events(self, kind: str = "") -> list[dict[str, Any]]:
        *lines, _unfinished = (self._folder / "events").read_text().split("\n")
        return [event for event in map(json.loads, lines) if kind in ("", event["event"])]

    def work_through(self, stage: dict[str, list[str]]) -> None:
        self.change_to(stage)
        before = len(self.events())
        wait_until(lambda: self._has_worked(stage, self.events()[before:]), seconds=60, what=f"the work of {stage}")

    def _has_worked(self, stage: dict[str, list[str]], events: list[dict[str, Any]]) -> bool:
        """Whether each sender has got through a wave, each worker has run jobs of each, and their schedules fire."""
        assert [key for key, process in self._running.items() if process.process.poll() is not None] == []
        senders, workers = ([VERSIONS[release] for release in stage[role]] for role in ("sender", "worker"))
        waves = Counter(each["version"] for each in events if each["event"] == "sent")
        ran = {(each["label"].split()[0], each["version"]) for each in events if each["event"] == "ran"}
        ticks = Counter((each["schedule"], each["queue"]) for each in events if each["event"] == "tick")
        fired = {place for place, count in ticks.items() if count >= 5}
        moved = {("moves", "other" if release == "new" else "default") for release in stage["worker"]}
        are_firing = ("stays", "default") in fired and not moved.isdisjoint(fired)
        if "old" in stage["worker"]:
            are_firing &= ("deleted", "default") in fired
        else:
            with echomq.EchoMQ(self._server.url) as mq:
                are_firing &= mq.schedule("deleted").info().resting
        return are_firing and all(waves[sender] >= 2 for sender in senders) and ran >= set(product(senders, workers))


@pytest.mark.slow
@pytest.mark.deadline(300)
def test_deploy_from_the_last_release_and_rollback_run_every_job_and_no_scheduled_time_twice(server, tmp_path):
    assert VERSIONS["old"] != VERSIONS["new"], "the events tell the releases apart by their versions"
    with ExitStack() as stack:
        site = Site(tmp_path, server, stack)
        for stage in STAGES:
            site.work_through(stage)
        site.change_to({})

    sent = {label for event in site.events("sent") for label in event["labels"]}
    assert {event["label"] for event in site.events("ran")} == sent
    # A job may run again after a stall. A second job for the same time is what must never happen.
    jobs = {(event["schedule"], event["slot"], event["id"]) for event in site.events("tick")}
    assert [time for time, count in Counter(job[:2] for job in jobs).items() if count > 1] == []
    with echomq.EchoMQ(server.url) as mq:
        assert list(mq.inspect.jobs(state="dead")) == []
