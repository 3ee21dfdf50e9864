"""`MODULE:OBJECT` loads the app, or fails with one sentence that suggests the nearest match."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from echomq import EchoMQ, InvalidInputError, Worker
from echomq.app.app_loader import Address, address_of, last_folders, load_app

TASKS = """
from echomq import EchoMQ

mq = EchoMQ("valkey://localhost:1")
spare = EchoMQ("valkey://localhost:1")
number = 5

class shop:
    mq = mq

@mq.job(name="greet")
def greet(name): ...
"""


@pytest.fixture
def here(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A current folder with `tasks.py` and `pkg/tasks.py`, forgotten after the test."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])
    monkeypatch.setattr(sys, "modules", sys.modules.copy())
    (tmp_path / "tasks.py").write_text(TASKS)
    (tmp_path / "pkg").mkdir()
    (tmp_path / "pkg" / "tasks.py").write_text(TASKS)
    return tmp_path


@pytest.mark.parametrize("target", ["tasks:mq", "pkg.tasks:mq", "tasks:shop.mq"])
def test_the_app_is_found_from_the_current_folder(here: Path, target: str) -> None:
    assert isinstance(load_app(target), EchoMQ)
    assert sys.path[0] == str(here.resolve())


def test_current_folder_comes_last_if_the_app_is_loaded_already(here: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    mq = load_app("tasks:mq")
    monkeypatch.chdir("pkg")
    assert load_app("tasks:mq") is mq
    assert sys.path[-1] == str(here.resolve() / "pkg")


def test_removed_working_directory_is_not_passed_to_a_child(here: Path) -> None:
    load_app("tasks:mq")
    assert last_folders(Address("tasks:mq"), here) == [here]
    assert last_folders(Address("tasks:mq"), None) == []


@pytest.mark.parametrize(
    ("target", "said"),
    [
        ("taks:mq", r"no module named 'taks' in {here}; nearest: 'tasks'"),
        ("pkg.taks:mq", r"no module named 'pkg.taks' in {here}; nearest: 'pkg.tasks'"),
        ("pgk.tasks:mq", r"no module named 'pgk' in {here}; nearest: 'pkg'"),
        ("tasks:mp", "module 'tasks' has no attribute 'mp'; use tasks:mq"),
        ("tasks:shop.mp", "module 'tasks' has no attribute 'shop.mp'; use tasks:mq or tasks:spare"),
        ("tasks:number", "tasks:number must be an EchoMQ instance, not int; use tasks:mq or tasks:spare"),
        ("tasks:greet", "tasks:greet must be an EchoMQ instance, not PlainJob; use tasks:mq or tasks:spare"),
        ("tasks", "'tasks' names a module but not the app in it; use tasks:mq or tasks:spare"),
        ("tasks:", "the app must be MODULE:OBJECT, such as tasks:mq, not 'tasks:'"),
        (":mq", "the app must be MODULE:OBJECT, such as tasks:mq, not ':mq'"),
        ("", "the app must be MODULE:OBJECT, such as tasks:mq, not ''"),
        ("tasks.py:mq", "'tasks.py' is a file path; use the module name, as in tasks:mq"),
        ("./pkg/tasks.py", "'./pkg/tasks.py' is a file path; use the module name, as in pkg.tasks:mq"),
        ("json:dumps", "json:dumps must be an EchoMQ instance, not function; no EchoMQ instance is defined in 'json'"),
        ("tasks:spare", "this EchoMQ has no jobs yet"),
    ],
)
def test_wrong_target_error_suggests_the_nearest_valid_target(here: Path, target: str, said: str) -> None:
    with pytest.raises(InvalidInputError) as caught:
        Worker(load_app(target))
    assert str(caught.value).startswith(said.format(here=here))


def test_missing_top_level_module_error_says_how_to_put_it_on_the_path(here: Path) -> None:
    (here / "src" / "shop_under_src").mkdir(parents=True)
    (here / "src" / "shop_under_src" / "tasks.py").write_text(TASKS)
    with pytest.raises(InvalidInputError, match=r"such as src/, install your project or set PYTHONPATH$"):
        load_app("shop_under_src.tasks:mq")
    with pytest.raises(InvalidInputError, match=r"nearest: 'pkg\.tasks'$"):
        load_app("pkg.taks:mq")


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("import nothing_like_it", "could not import module 'broken': ModuleNotFoundError: No module named"),
        ("1 / 0", "could not import module 'broken': ZeroDivisionError: division by zero"),
        ("def (", "could not import module 'broken': SyntaxError"),
        ("raise SystemExit(3)", "could not import module 'broken': it called sys.exit(3)"),
        ("import echomq; echomq.EchoMQ().job(timeout=0)", "could not import module 'broken': InvalidInputError"),
        ("import echomq; echomq.EchoMQ().job(que='a')", "could not import module 'broken': TypeError"),
    ],
)
def test_import_failure_reports_the_error_and_its_location(here: Path, text: str, said: str) -> None:
    (here / "broken.py").write_text(f"\n{text}\n")
    with pytest.raises(InvalidInputError) as caught:
        load_app("broken:mq")
    assert str(caught.value).startswith(said)
    if "SyntaxError" not in said:
        assert f"{here}/broken.py, line 2" in str(caught.value)


@pytest.mark.parametrize("name", ["run-worker", "2024_jobs"])
def test_module_name_need_not_be_a_python_identifier(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / f"{name}.py").write_text("import echomq; mq = echomq.EchoMQ()")
    monkeypatch.syspath_prepend(tmp_path)
    assert address_of(load_app(f"{name}:mq")) == Address(f"{name}:mq")
