"""Reloading a module replaces its jobs, wherever an edit has moved them. Real conflicts are still refused."""

from __future__ import annotations

import importlib
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from echomq import EchoMQ
from echomq.errors import JobDefinitionError

MODULE = "edited_jobs"
JOB = "@mq.job(name='answer')\ndef answer(): return {}\n"

Load = Callable[..., None]


@pytest.fixture
def app() -> EchoMQ:
    return EchoMQ()


@pytest.fixture
def load(app: EchoMQ, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Load]:
    """Writes a module whose `mq` comes from another module, and imports or reloads it."""
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    monkeypatch.setitem(sys.modules, "edited_app", SimpleNamespace(mq=app))

    def write_and_load(source: str, module: str = MODULE, folder: str = "project") -> None:
        (tmp_path / folder).mkdir(exist_ok=True)
        (tmp_path / folder / f"{module}.py").write_text(f"from edited_app import mq\n{source}")
        monkeypatch.syspath_prepend(tmp_path / folder)
        if module in sys.modules:
            importlib.reload(sys.modules[module])
        else:
            importlib.import_module(module)

    yield write_and_load
    sys.modules.pop(MODULE, None)


@pytest.mark.parametrize(
    "source",
    [
        "@mq.job\ndef answer(): return {}\n",
        "@mq.job(name='answer', aliases=['reply'])\nasync def answer(): return {}\n",
        "def make():\n    @mq.job\n    def answer(): return {}\nmake()\n",
    ],
    ids=["plain", "named", "nested"],
)
def test_reload_replaces_a_job_that_has_moved(app: EchoMQ, load: Load, source: str) -> None:
    for version in (1, 2, 3):
        load("\n" * version + source.format(version))
    (job,) = app.jobs.values()
    with app.eager():
        assert job.enqueue().get() == 3


def test_reload_replaces_a_named_job_whose_function_was_renamed(app: EchoMQ, load: Load) -> None:
    load(JOB.format(1))
    load(JOB.format(2).replace("def answer", "def reply"))
    assert app.jobs["answer"]() == 2


def test_second_import_after_a_failed_one_replaces_its_jobs(app: EchoMQ, load: Load) -> None:
    with pytest.raises(NameError):
        load(JOB.format(1) + "math.pi")
    load("import math\n" + JOB.format(2) + "math.pi")
    assert app.jobs["answer"]() == 2


def test_reload_refuses_two_jobs_of_one_name_in_the_module(load: Load) -> None:
    load(JOB.format(1))
    with pytest.raises(JobDefinitionError, match=r"'answer'.*py:3.*py:5"):
        load("\n" + JOB.format(2) + JOB.format(3))


@pytest.mark.parametrize(("module", "folder"), [("other_jobs", "project"), (MODULE, "other_project")])
def test_job_from_another_file_does_not_replace_a_job(app: EchoMQ, load: Load, module: str, folder: str) -> None:
    load(JOB.format(1))
    with pytest.raises(JobDefinitionError, match="'answer'"):
        load(JOB.format(2), module, folder)
    assert app.jobs["answer"]() == 1
