"""A decorated function stays callable and has a stable name. Unsuitable ones are rejected with a reason."""

from __future__ import annotations

import asyncio
import inspect
import subprocess
import sys
import types
from functools import wraps
from pathlib import Path

import pytest

from echomq import EchoMQ, InvalidInputError
from echomq.app.default_names import job_name, script_module
from echomq.app.errors import JobDefinitionError
from echomq.errors import QueueNameError


@pytest.fixture
def mq() -> EchoMQ:
    return EchoMQ("valkey://localhost:1")


def test_decorated_function_stays_callable_and_keeps_its_metadata(mq: EchoMQ) -> None:
    @mq.job
    def add(a: int, b: int = 2) -> int:
        """Adds."""
        return a + b

    @mq.job(queue="sums")
    async def aadd(a: int, b: int = 2) -> int:
        return a + b

    assert add(1) == 3
    assert asyncio.run(aadd(1, b=5)) == 6
    assert (add.__name__, add.__doc__) == ("add", "Adds.")
    assert list(inspect.signature(add).parameters) == ["a", "b"]
    assert (add.queue, aadd.queue, mq.queues) == ("default", "sums", ("default", "sums"))
    assert mq.jobs == {add.name: add, aadd.name: aadd}


def test_default_job_name_is_module_and_qualified_name(mq: EchoMQ) -> None:
    def plain() -> None: ...

    assert mq.job(plain).name.endswith(
        "test_job_function.test_default_job_name_is_module_and_qualified_name.<locals>.plain"
    )
    assert mq.job(name="mail.send")(lambda: None).name == "mail.send"


def test_a_decorated_function_keeps_its_signature(mq: EchoMQ) -> None:
    def logged(function):
        @wraps(function)
        def wrapper(*args, **kwargs):
            return function(*args, **kwargs)

        return wrapper

    @mq.job
    @logged
    def add(a: int) -> int:
        return a

    with pytest.raises(TypeError, match="missing a required argument: 'a'"):
        add.enqueue()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("path", "argv", "cwd", "name"),
    [
        ("pkg/tasks.py", ["pkg/tasks.py"], ".", "pkg.tasks.work"),
        ("pkg/tasks.py", ["tasks.py"], "pkg", "tasks.work"),
        ("pkg/tasks.py", ["-m", "pkg.tasks"], ".", "pkg.tasks.work"),
        ("my-scripts/tasks.py", ["my-scripts/tasks.py"], ".", "tasks.work"),
        ("src/pkg/tasks.py", ["src/pkg/tasks.py"], ".", "pkg.tasks.work"),
    ],
    ids=["below the current folder", "in it", "as a module", "not importable", "on the path"],
)
def test_jobs_defined_in_a_script_are_named_by_its_import_path(tmp_path: Path, path, argv, cwd, name) -> None:
    file = tmp_path / path
    file.parent.mkdir(parents=True)
    file.write_text(
        "from echomq import EchoMQ\nmq = EchoMQ('valkey://localhost:1')\n"
        "@mq.job\ndef work(): ...\nif __name__ == '__main__': print(work.name)\n"
    )
    root = str(Path(inspect.getfile(EchoMQ)).parents[1])
    env = {"PYTHONPATH": f"{root}:{tmp_path / 'src'}", "PATH": ""}
    out = subprocess.run(
        [sys.executable, *argv], cwd=tmp_path / cwd, env=env, capture_output=True, text=True, check=True
    )
    assert out.stdout.strip() == name


def test_module_without_a_file_has_no_script_module_name() -> None:
    main = types.ModuleType("__main__")
    assert script_module(main) is None
    assert script_module(None) is None
    work = types.FunctionType((lambda: None).__code__, {"__name__": "nowhere"}, "work")
    assert job_name(work).startswith("nowhere.")


class Thing:
    def method(self) -> None: ...


@pytest.mark.parametrize(
    ("function", "why"),
    [
        (Thing, "is a class"),
        (Thing.method, "looks like a method"),
        (5, "is not a function"),
        ("send", "is not a function"),
        (lambda: None, "has no name: set one"),
    ],
)
def test_classes_methods_unnamed_lambdas_and_non_callables_are_rejected(mq: EchoMQ, function, why) -> None:
    with pytest.raises(JobDefinitionError, match=why):
        mq.job(function)
    assert not mq.jobs


def test_decorating_a_job_twice_is_rejected(mq: EchoMQ) -> None:
    @mq.job
    def work() -> None: ...

    with pytest.raises(JobDefinitionError, match="is already a job"):
        mq.job(work)


def test_two_functions_with_the_same_job_name_are_rejected(mq: EchoMQ) -> None:
    @mq.job(name="work")
    def one() -> None: ...

    with pytest.raises(JobDefinitionError, match=r"two jobs are named 'work', .*one \(.*:\d+\) and .*two \(.*:\d+\)"):

        @mq.job(name="work")
        def two() -> None: ...

    assert mq.jobs["work"] is one


def test_second_closure_from_the_same_factory_is_a_name_conflict(mq: EchoMQ) -> None:
    def make(number: int):
        @mq.job
        def work() -> int:
            return number

        return work

    make(1)
    with pytest.raises(JobDefinitionError, match="two jobs are named"):
        make(2)


def test_a_notebook_cell_that_is_run_again_replaces_its_jobs(mq: EchoMQ) -> None:
    scope = {"mq": mq, "__name__": "__main__"}
    for number in (1, 2):
        exec(compile(f"@mq.job(name='work')\ndef work(): return {number}", f"<cell {number}>", "exec"), scope)
    assert mq.jobs["work"]() == 2


def test_a_module_that_is_imported_again_replaces_its_jobs(mq: EchoMQ) -> None:
    def work() -> None: ...

    first, second = mq.job(work), mq.job(work)
    assert mq.jobs == {first.name: second}


@pytest.mark.parametrize(
    ("options", "error", "why"),
    [
        ({"queue": "a b"}, QueueNameError, "'a b'"),
        ({"queue": "{q}"}, QueueNameError, "braces"),
        ({"queue": ""}, QueueNameError, "empty"),
        ({"queue": 5}, QueueNameError, "must be str"),
        ({"name": ""}, InvalidInputError, "name of a job"),
        ({"name": "a\nb"}, InvalidInputError, "name of a job"),
        ({"name": 5}, InvalidInputError, "name of a job"),
        ({"max_attempts": 0}, InvalidInputError, "max_attempts must be from 1"),
        ({"max_attempts": True}, InvalidInputError, "max_attempts must be an integer"),
        ({"max_attempts": 1.5}, InvalidInputError, "max_attempts must be an integer"),
        ({"backoff": "5"}, InvalidInputError, "a backoff must be .*, not '5'"),
        ({"backoff": []}, InvalidInputError, "backoff is empty"),
    ],
)
def test_invalid_job_option_is_rejected_with_a_specific_message(mq: EchoMQ, options, error, why) -> None:
    with pytest.raises(error, match=why):
        mq.job(**options)


@pytest.mark.parametrize(
    ("options", "why"),
    [
        ({"url": "http://localhost"}, "is not a server URL"),
        ({"url": "valkey://localhost", "home": "x"}, "url cannot be combined with home or durable"),
        ({"url": "valkey://localhost", "durable": True}, "url cannot be combined with home or durable"),
        ({"default_queue": "a b"}, "queue name"),
        ({"max_payload": 0}, "max_payload"),
        ({"max_payload": 2**40}, "max_payload"),
    ],
)
def test_invalid_app_options_are_rejected_by_the_constructor(options, why) -> None:
    with pytest.raises(InvalidInputError, match=why):
        EchoMQ(**options)


def test_echomq_url_variable_is_used_when_the_code_names_no_server(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ECHOMQ_URL", "valkey://somewhere:7000")
    assert "somewhere:7000" in repr(EchoMQ())
    assert "elsewhere:6379" in repr(EchoMQ("valkey://elsewhere"))
    assert "embedded server in /tmp/x" in repr(EchoMQ(home="/tmp/x"))
    monkeypatch.delenv("ECHOMQ_URL")
    assert "embedded server" in repr(EchoMQ())
