"""Module paths that are not public, but that pickles and running processes of earlier releases refer to."""

from __future__ import annotations

import pkgutil
from pathlib import Path

import pytest

CLASSES = Path(__file__).with_name("pickled.txt").read_text().splitlines()
"""The public values and exceptions of 0.6, under the paths by which their pickles name them."""

USED_BY_A_RUNNING_RELEASE = [
    # The parent of a fresh interpreter names these in the command line, or in the pickle of the child's main function.
    "echomq.app.processes.process_link:main",
    "echomq.app.processes.app_loader:Address",
    "echomq.app.worker.job_process:run_job_process",
    "echomq.app.worker.supervisor:run_supervised",
    "echomq.cli.log_format:configure",
    "echomq.cli.log_format:Format",
    # A process of 0.6, and so each fork of its --preload, imports these on first use.
    "echomq.app.inspect.actions:promote",
    "echomq.app.inspect.actions:remove",
    "echomq.app.inspect.actions:retry",
    "echomq.app.inspect.job_names:names_of",
    "echomq.app.inspect.own_ids:find",
    "echomq.app.inspect.send_again:send_again",
    "echomq.app.jobs.gather:Gather",
    "echomq.app.jobs.session_writes:watch",
    "echomq.app.worker.auto_slots:AutoSlots",
]


def test_classes_keep_the_paths_that_their_pickles_name() -> None:
    assert "echomq.app.inspect.timeline:SpanInfo" in CLASSES
    assert [path for path in CLASSES if not isinstance(pkgutil.resolve_name(path), type)] == []


@pytest.mark.parametrize("path", USED_BY_A_RUNNING_RELEASE)
def test_running_release_finds_what_it_imports_after_an_upgrade_on_disk(path: str) -> None:
    assert callable(pkgutil.resolve_name(path))
