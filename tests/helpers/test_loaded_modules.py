"""No object in `sys.modules` stops a worker or a drain: test suites put stubs there, and libraries lazy modules."""

import json
import sys
from importlib.machinery import ModuleSpec
from importlib.util import LazyLoader, module_from_spec, spec_from_file_location
from types import ModuleType, SimpleNamespace
from unittest.mock import MagicMock

import pytest

from echomq import Cron, Depends, EchoMQ, current_job
from echomq.helpers.loaded_modules import loaded
from support.apps import burst

NAMES = [
    "heavy_library",
    f"{__name__.partition('.')[0]}.heavy_part",  # in the package of the jobs, whose files identify a deploy
    "django.apps",
    "django.conf",
    "django.db",
    "flask",
    "gevent.monkey",
    "multiprocessing",
    "multiprocessing.util",
    "numpy",
    "pydantic",
    "pydantic_core",
    "sqlalchemy.orm",
    "unittest.mock",
]


class Broken:
    def __getattribute__(self, name):
        raise RuntimeError("this library is not installed")


STUBS = {
    "namespace": SimpleNamespace,
    "mock": lambda: MagicMock(__file__=MagicMock()),
    "empty module": lambda: ModuleType("stub"),
    "module that another thread is importing": lambda: module_from_spec(ModuleSpec("stub", None)),
    "none": lambda: None,
    "dict": dict,
    "broken": Broken,
}


def price():
    return 5


def total(counts: list[int], each: int = Depends(price)) -> int:
    return current_job().step("sum", sum, counts) * each


def test_only_an_imported_module_counts_as_loaded():
    assert (loaded("json"), loaded("no_such_module")) == (json, None)


def test_module_counts_only_once_it_has_the_needed_names():
    assert (loaded("json", "loads", "dumps"), loaded("json", "loads", "defined_later")) == (json, None)


@pytest.mark.table
@pytest.mark.parametrize("run", ["worker", "drain"])
@pytest.mark.parametrize("stub", STUBS)
def test_jobs_run_with_stubs_in_sys_modules(server, monkeypatch, stub, run):
    with EchoMQ(server.url) as mq, monkeypatch.context() as patch:
        for name in NAMES:
            patch.setitem(sys.modules, name, STUBS[stub]())
        # This module imports from `sqlalchemy.orm`, and an earlier test may have loaded it already.
        patch.delitem(sys.modules, "echomq.app.jobs.resuming.session_writes", raising=False)
        function = mq.job(name="total")(total)
        mq.job(name="yearly", schedule=Cron("0 0 1 1 *"))(price)
        if run == "worker":
            job = function.enqueue([1, 2])
            burst(mq)
            assert job.get(0) == 15
        else:
            with mq.testing(server.url):
                job = function.enqueue([1, 2])
                mq.drain_blocking()
                assert job.get(0) == 15


def test_starting_worker_does_not_load_a_lazy_module(server, tmp_path, monkeypatch):
    (tmp_path / "lazy.py").write_text(f"open({str(tmp_path / 'loaded')!r}, 'w').close()")
    spec = spec_from_file_location("lazy", tmp_path / "lazy.py")
    spec.loader = LazyLoader(spec.loader)
    spec.loader.exec_module(module := module_from_spec(spec))
    with EchoMQ(server.url) as mq, monkeypatch.context() as patch:
        patch.setitem(sys.modules, "lazy", module)
        job = mq.job(name="price")(price).enqueue()
        burst(mq)
        assert (job.get(0), (tmp_path / "loaded").exists()) == (5, False)
