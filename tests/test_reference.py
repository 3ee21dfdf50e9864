"""The API reference lists all that is public, and the examples in its docstrings run."""

from __future__ import annotations

import ast
import importlib
import inspect
import re
import runpy
import sys
import textwrap
from collections import defaultdict
from collections.abc import Iterator
from functools import cache, reduce
from pathlib import Path

import pytest

import echomq
from promises.face import MODULES, things
from support.servers import Server

ROOT = Path(__file__).parent.parent
REFERENCE = ROOT / "docs" / "reference"

PYTHON_BLOCK = re.compile(r"^ *```python\n(.*?)^ *```$", re.DOTALL | re.MULTILINE)
ENTRY = re.compile(r"^::: (\S+)\n((?: +.+\n)*)", re.MULTILINE)

OLD_NAMES = {
    "echomq.conformance": "Result Status",
    "echomq.cron": "Definition Entry History Kind Ran Standing park",
    "echomq.runtime": "Budget Dial Identity Signal Tally",
    "echomq.wire": "Options",
    "echomq.workers": "Kept Seen farewell keep",
}
"""Exported names that keep working, and that the reference leaves out."""

UNLISTED = {
    "Address": "load test_prefix under_test",
    "Bound": "check_complete encoded options payload takes",
    "Cron": "for_job queue sends timing",
    "Dedup": "verb",
    "EchoMQ": """
        aadmit add admit aending ahead_ms app_queue_name arun_steps aserver_ms asked backend checked_queue codecs dial
        ending exchange fires_schedules full_queue_name ground info_kept keeps_history layers life lifespan_hooks
        middleware_stack moved own_default_queue own_name placed queue_of return_value_of run_steps scope send_hooks
        server_ms server_override swap_backend wait_for warn_if_undeclared warn_on_a_loop
    """,
    "Every": "for_job queue sends timing",
    "Flow": "check mq nodes on_death",
    "JobContext": "enter grant is_of leave limit_ms",
    "JobFunction": """
        arguments defaults encode_with_placeholders encoded fast_payload is_coroutine keeps keeps_result moved mq
        payload promised returns send_options settle stamped with_hook_meta
    """,
    "JobSchedule": "mq plan",
    "Retry": "about delay_ms",
    "ReturnValue": "encoded plain value",
    "Snooze": "delay_ms",
    "Worker": "standalone supervised tell",
    "opentelemetry.OpenTelemetry": "around before_enqueue",
    "prometheus.Collector": "collect describe",
    "sentry.Sentry": "around",
    "testing.Clock": "ahead_ms",
    "testing.Eager": "aadmit admit answer ending info refuse",
    "testing.ServerTrial": "aside queues",
    "testing.Throwaway": "connections empty enter leave",
    "testing.Trial": "aenqueued ahead_ms clock enqueued mq",
}
"""Members that the reference leaves out: plumbing between EchoMQ's own classes, and old names."""


def find(path: str) -> object:
    module = max((each for each in MODULES if f"{path}.".startswith(f"{each}.")), key=len)
    return reduce(getattr, path.removeprefix(module).split(".")[1:], importlib.import_module(module))


@cache
def entries() -> dict[str, str]:
    """Each `::: name` of the reference, with its options."""
    return dict(entry for page in REFERENCE.glob("*.md") for entry in ENTRY.findall(page.read_text(encoding="utf-8")))


def listed_names() -> Iterator[str]:
    for path, options in entries().items():
        if path in MODULES:
            left_out = re.findall(r"\w+", "".join(re.findall(r"filters: (.*)", options)))
            yield from (f"{path}.{name}" for name in importlib.import_module(path).__all__ if name not in left_out)
        else:
            yield path


def test_every_exported_name_is_in_the_reference() -> None:
    listed = {path: find(path) for path in listed_names() if not path.startswith("echomq.django.")}
    missing: dict[str, str] = {}
    for module in MODULES:
        # What two modules export under one name is listed once.
        names = [
            name
            for name in importlib.import_module(module).__all__
            if f"{module}.{name}" not in MODULES
            and not any(path.endswith(f".{name}") and each == find(f"{module}.{name}") for path, each in listed.items())
        ]
        if names:
            missing[module] = " ".join(sorted(names))
    assert missing == OLD_NAMES


def test_every_name_for_django_is_in_the_reference() -> None:
    names = importlib.import_module("echomq.django").__all__  # only the names: their values need a project's settings
    assert {f"echomq.django.{name}" for name in names} <= entries().keys()


def listed_members() -> dict[type, set[str]]:
    """What the reference shows of each class whose members it lists by hand."""
    shown: dict[type, set[str]] = defaultdict(set)
    for path, options in entries().items():
        if path.startswith("echomq.django."):
            continue
        if isinstance(owner := find(path.rpartition(".")[0]), type):
            shown[owner].add(path.rpartition(".")[2])
        elif members := re.search(r"members: (false|\[.*?\])", options, re.DOTALL):
            kind = find(path)
            if not isinstance(kind, type):
                continue
            names = set(re.findall(r"\w+", members[1])) - {"false"}
            assert names <= set(dir(kind)), path
            # Its docstring describes its attributes, or else docsite/reference.py adds its fields.
            described = re.findall(r"^    (\w+)(?: \(.*?\))?: ", inspect.cleandoc(kind.__doc__ or ""), re.MULTILINE)
            shown[kind] |= names | set(described or inspect.get_annotations(kind))
    return shown


@pytest.mark.slow
def test_every_member_is_in_the_reference_or_known_to_be_left_out() -> None:
    shown = listed_members()
    left_out = {find(f"echomq.{path}"): set(names.split()) for path, names in UNLISTED.items()}
    missing: dict[str, str] = {}
    for path, kind, members in things():
        if isinstance(kind, type) and kind in shown:
            # A member of a base class is listed once, with any class of the family.
            family = [each for each in shown if issubclass(each, kind) or issubclass(kind, each)]
            known = set[str]().union(*(shown[each] | left_out.get(each, set()) for each in family))
            names = {each.name.removeprefix(path).lstrip(".") for each in members} - known
            if names := {name for name in names if name and not name.startswith("_")}:
                missing[path] = " ".join(sorted(names))
    assert missing == {}, "list these in docs/reference, or in UNLISTED"


def examples() -> Iterator[tuple[str, str]]:
    for path in sorted(Path(echomq.__file__).parent.rglob("*.py")):
        if "```python" in (source := path.read_text(encoding="utf-8")):
            for node in ast.walk(ast.parse(source)):
                if isinstance(node, ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef):
                    for example in PYTHON_BLOCK.findall(ast.get_docstring(node) or ""):
                        yield f"{path.stem}.{node.name}", textwrap.dedent(example)


EXAMPLES = list(examples())


def test_docstring_examples_are_found_and_fit_80_columns() -> None:
    assert len(EXAMPLES) >= 20
    assert [name for name, example in EXAMPLES if max(map(len, example.splitlines())) > 80] == []


@pytest.mark.table
@pytest.mark.parametrize("example", [pytest.param(example, id=name) for name, example in EXAMPLES])
def test_every_docstring_example_and_its_jobs_run_without_failures(
    example: str, server: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tasks,) = PYTHON_BLOCK.findall((REFERENCE / "index.md").read_text(encoding="utf-8"))
    (tmp_path / "tasks.py").write_text(tasks, encoding="utf-8")
    (tmp_path / "example.py").write_text(example, encoding="utf-8")
    monkeypatch.setenv("ECHOMQ_URL", server.url)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.delitem(sys.modules, "tasks", raising=False)
    try:
        with importlib.import_module("tasks").mq as mq:
            runpy.run_path(str(tmp_path / "example.py"), run_name="example")
            echomq.Worker(mq, burst=True).run()
            assert mq.inspect.failures() == []
    finally:
        sys.modules.pop("tasks", None)
