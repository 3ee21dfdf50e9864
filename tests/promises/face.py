"""The public face of EchoMQ as lines of text, one a name, and what it takes for a name to be kept.

`face.txt` holds what has been promised so far. To promise what is new, once the tests pass:

    PYTHONPATH=tests build/venv/bin/python -m promises.face

It adds lines, and what a line has gained; it refuses while anything promised is broken.
"""

from __future__ import annotations

import ast
import enum
import importlib
import inspect
import pkgutil
import re
import sys
import textwrap
from collections.abc import Iterator
from collections.abc import Set as AbstractSet
from dataclasses import is_dataclass
from functools import cache
from itertools import chain
from pathlib import Path
from typing import Any, NamedTuple, is_typeddict

import typer

import echomq
from echomq.cli import program

PROMISED = Path(__file__).with_name("face.txt")

MODULES = (
    "echomq",
    "echomq.admin",
    "echomq.admission",
    "echomq.audit",
    "echomq.conformance",
    "echomq.cron",
    "echomq.dashboard",
    "echomq.errors",
    "echomq.events",
    "echomq.flows",
    "echomq.identity",
    "echomq.jobs",
    "echomq.lanes",
    "echomq.metrics",
    "echomq.opentelemetry",
    "echomq.outbox",
    "echomq.prometheus",
    "echomq.pytest_plugin",
    "echomq.repeat",
    "echomq.runtime",
    "echomq.sentry",
    "echomq.telemetry",
    "echomq.testing",
    "echomq.wire",
    "echomq.workers",
)

PROTOCOLS = {
    *("__enter__", "__exit__", "__aenter__", "__aexit__", "__iter__", "__next__", "__aiter__", "__anext__"),
    *("__call__", "__await__", "__len__", "__getitem__"),
}
"""The special methods that a program may use without naming them."""

INNER = {
    *("ActiveJobs", "App", "Backend", "BlockingConnection", "Connections", "DrainOptions", "Envelope"),
    *("MessageBuffer", "PoolMember", "ResultWaiter", "ScenarioQueue", "SendOptions", "ServerUnderTest", "Sharer"),
}
"""Classes that no module exports, whose values EchoMQ alone makes. Their members are no promise. What gives such a
value is one, and so is what wants it, unless a program has no way to get it."""

HIDDEN = ("_", "internal_")
"""The prefixes of members that are no promise: private ones, and those that only EchoMQ's other classes use."""

Face = dict[str, str]
"""What is promised, each with its parameters where it can be called."""


class Member(NamedTuple):
    """A public name, and the classes in its annotations."""

    name: str
    parameters: str = ""
    takes: AbstractSet[type] = frozenset()
    gives: AbstractSet[type] = frozenset()


@cache
def face() -> Face:
    """Everything public that is there now."""
    return dict(sorted(chain(_modules(), _commands())))


def read() -> Face:
    """Everything that has been promised."""
    return dict(_split(line) for line in PROMISED.read_text().splitlines())


def _split(line: str) -> tuple[str, str]:
    name, bracket, parameters = line.partition("(")
    return name, bracket + parameters


def things() -> Iterator[tuple[str, Any, list[Member]]]:
    """All that modules export; then, by their names alone, any classes that a program is handed and cannot import."""
    modules = [importlib.import_module(name) for name in MODULES]
    found = [(f"{module.__name__}.{name}", getattr(module, name)) for module in modules for name in module.__all__]
    known = {thing for _, thing in found if isinstance(thing, type)}
    members: dict[str, list[Member]] = {}
    for name, thing in found:
        members[name] = list(_members(name, thing))
        for member in members[name]:
            handed = member.gives - known
            found += [(each.__name__, each) for each in handed if each.__name__ not in INNER]
            known |= handed
    for name, thing in found:
        yield name, thing, [m for m in members[name] if INNER.isdisjoint(each.__name__ for each in m.takes - known)]


def _modules() -> Iterator[tuple[str, str]]:
    everything = list(things())
    public = {thing.__name__ for name, thing, _ in everything if isinstance(thing, type) and "." in name}
    for name, thing, members in everything:
        yield name, ""
        yield from ((member.name, member.parameters) for member in members)
        if isinstance(thing, type):
            yield from ((f"{name} is a {each}", "") for each in _ancestors(thing, public))


@cache
def _classes() -> dict[str, type]:
    """The classes of the package by their names; of those that share one, whichever."""
    names = [each.name for each in pkgutil.walk_packages(echomq.__path__, "echomq.") if "__main__" not in each.name]
    # These need a project's settings, or another system.
    names = [name for name in names if not name.startswith(("echomq.django.", "echomq._system."))]
    everything = chain.from_iterable(vars(importlib.import_module(name)).values() for name in names)
    return {each.__name__: each for each in everything if isinstance(each, type)}


def _named(module: str, *annotations: object) -> AbstractSet[type]:
    """The classes of ours that annotations name in a module."""
    words = re.findall(r"\w+", " ".join(map(str, annotations)))
    # What is only imported for its type is not in the module.
    found = {vars(sys.modules.get(module, echomq)).get(word, _classes().get(word)) for word in words}
    ours = {each for each in found if isinstance(each, type) and each.__module__.startswith("echomq.")}
    return {each for each in ours if not each.__name__.startswith("_")}


def _ancestors(kind: type, public: set[str]) -> list[str]:
    """What else `except` and `isinstance` know it as."""
    telling = [each for each in kind.__mro__[1:] if each not in (object, tuple, Exception, BaseException)]
    return [each.__name__ for each in telling if each.__module__ == "builtins" or each.__name__ in public]


def _members(name: str, thing: Any) -> Iterator[Member]:
    if inspect.isfunction(thing) or inspect.ismethod(thing):
        yield _function(name, thing, thing)
    elif isinstance(thing, type):
        yield from _of_class(name, thing)


def _of_class(name: str, kind: type) -> Iterator[Member]:
    yield from _attributes(name, kind)
    if issubclass(kind, enum.Enum):
        yield from (Member(f"{name}.{each.name} = {each.value!r}") for each in kind)
    elif made := next((each for each in ("__init__", "__new__") if _ours(kind, each)), None):
        yield _function(name, getattr(kind, made), kind)
    elif is_dataclass(kind):
        yield Member(name, _parameters(kind))
    for each in dir(kind):
        raw = inspect.getattr_static(kind, each)
        if (each.startswith(HIDDEN) and each not in PROTOCOLS) or not _ours(kind, each) or isinstance(raw, enum.Enum):
            continue
        if type(raw).__module__ == "echomq.app.migration_hints":  # it only says that there is no such name
            continue
        if isinstance(raw, property):
            yield _function(f"{name}.{each}", raw.fget, None)
        elif isinstance(raw, classmethod | staticmethod):
            yield _function(f"{name}.{each}", raw.__func__, getattr(kind, each))
        elif inspect.isfunction(raw):
            yield _function(f"{name}.{each}", raw, raw.__get__(object()))
        else:
            yield Member(f"{name}.{each}")


def _ours(kind: type, member: str) -> bool:
    """Whether Python's own classes do not already give it."""
    owner = next((each for each in kind.__mro__ if member in vars(each)), object)
    return owner.__module__.split(".")[0] not in sys.stdlib_module_names


@cache
def _syntax_tree(kind: type) -> ast.Module:
    return ast.parse(textwrap.dedent(inspect.getsource(kind)))


def _attributes(name: str, kind: type) -> Iterator[Member]:
    """What its instances are declared to have, or are given by its own methods."""
    for each in kind.__mro__:
        if not each.__module__.startswith("echomq."):
            continue
        for node in ast.walk(_syntax_tree(each)):
            match node:
                case ast.Attribute(value=ast.Name(id="self"), attr=attribute, ctx=ast.Store()):
                    gives: AbstractSet[type] = frozenset()
                case ast.AnnAssign(target=ast.Name(id=attribute), annotation=annotation, col_offset=4):
                    gives = _named(each.__module__, ast.unparse(annotation))
                case _:
                    continue
            if not attribute.startswith(HIDDEN):
                yield Member(f"{name}.{attribute}", gives=gives)


def _function(name: str, function: Any, called: Any) -> Member:
    """A function, and how it is `called`, if it is."""
    annotations = dict(function.__annotations__)
    gives = _named(function.__module__, annotations.pop("return", ""))
    takes = _named(function.__module__, *annotations.values())
    return Member(name, _parameters(called) if called else "", takes, gives)


def _parameters(called: Any) -> str:
    """Its parameters as one would write them, with `...` for every default."""
    signature = inspect.signature(called)
    promised = [each for each in signature.parameters.values() if not each.name.startswith("internal_")]
    parameters = [plain for each in promised for plain in _plain(each, called.__module__)]
    return str(inspect.Signature(parameters)).replace("Ellipsis", "...")


def _plain(parameter: inspect.Parameter, module: str) -> Iterator[inspect.Parameter]:
    """A parameter without its type; keywords that a type names one by one are parameters each."""
    empty, keyword = parameter.empty, parameter.KEYWORD_ONLY
    if parameter.kind is parameter.VAR_KEYWORD:
        for words in filter(is_typeddict, _named(module, parameter.annotation)):
            yield from (inspect.Parameter(name, keyword) for name in sorted(words.__required_keys__))
            yield from (inspect.Parameter(name, keyword, default=...) for name in sorted(words.__optional_keys__))
            return
    yield parameter.replace(annotation=empty, default=empty if parameter.default is empty else ...)


def _commands() -> Iterator[tuple[str, str]]:
    commands: dict[str, Any] = typer.main.get_command(program.build()).commands  # type: ignore[attr-defined]
    for name, command in commands.items():
        arguments = [each for each in command.params if each.param_type_name == "argument"]
        words = [f"*{a.name}" if a.nargs == -1 else a.name if a.required else f"{a.name}=..." for a in arguments]
        if words and arguments[-1].nargs != -1:
            words.append("/")
        yield f"echomq {name}", f"({', '.join(words)})"
        for option in command.params:
            if option.param_type_name == "option":
                takes = "a flag" if option.is_flag else "values" if option.multiple else "a value"
                for spelling in (*option.opts, *option.secondary_opts):
                    yield f"echomq {name} {spelling} is {takes}", ""
                if option.envvar:
                    yield f"echomq {name} ${option.envvar}", ""


def broken(promised: Face, now: Face) -> list[str]:
    """What a program written against `promised` would stumble over."""
    wrong: list[str] = []
    for name, parameters in promised.items():
        # A class that was only handed out may have been exported since.
        found = name if name in now else next((each for each in now if each.endswith(f".{name}")), None)
        if found is None:
            wrong.append(f"{name}{parameters}: no longer")
        elif parameters:
            wrong += (f"{name}{parameters}: {why}" for why in dict.fromkeys(_refused(parameters, now[found])))
    return wrong


def _refused(promised: str, now: str) -> Iterator[str]:
    """The ways to call it that no longer work, or hand an argument to another parameter."""
    old, new = _signature(promised), _signature(now or "()")
    named = {each.name for each in old.parameters.values() if each.kind is each.POSITIONAL_OR_KEYWORD}
    for places, names in _calls(list(old.parameters.values())):
        try:
            got = new.bind(*places, **names).arguments
        except TypeError as error:
            yield f"now {now}: {error}"
            continue
        strayed = [name for name in named.intersection(places, new.parameters) if got.get(name) != name]
        yield from (f"now {now}: by place, {name} is handed to another" for name in strayed)


def _signature(parameters: str) -> inspect.Signature:
    return inspect.signature(eval(f"lambda {parameters[1:-1]}: 0"))


def _calls(parameters: list[inspect.Parameter]) -> Iterator[tuple[list[str], dict[str, str]]]:
    """With everything and with no more than must be given, by place and by name; each argument is its own name."""
    kinds = {each.kind for each in parameters}
    for given in (parameters, [each for each in parameters if each.default is each.empty]):
        fixed = [each.name for each in given if each.kind is each.POSITIONAL_ONLY]
        either = [each.name for each in given if each.kind is each.POSITIONAL_OR_KEYWORD]
        named = {each.name: each.name for each in given if each.kind is each.KEYWORD_ONLY}
        if inspect.Parameter.VAR_KEYWORD in kinds:
            named["any_name"] = "any_name"
        yield fixed + either, named
        yield fixed, named | {name: name for name in either}
    if inspect.Parameter.VAR_POSITIONAL in kinds:
        yield [*fixed, *either, "one", "more"], named


def main() -> None:
    """Adds what is new to what is promised."""
    promised, now = read(), face()
    if wrong := broken(promised, now):
        sys.exit("\n".join(wrong))
    PROMISED.write_text("".join(f"{name}{parameters}\n" for name, parameters in sorted((promised | now).items())))
    print(f"{len(now)} promises, {len(now) - len(promised)} of them new")


if __name__ == "__main__":
    main()
