"""Looks up a documented name in this tree, and describes it as lines of `names.txt`.

A name is a dotted path, a command, a command with a flag, or `$VARIABLE`. Django must be set up for `echomq.django`.
"""

from __future__ import annotations

import ast
import builtins
import enum
import importlib
import inspect
import re
import sys
import textwrap
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Any, is_typeddict

import typer

from echomq import errors
from echomq.cli import program

ROOT = Path(__file__).parents[2]
HIDDEN = ("_", "internal_")
MISSING = object()


def describe(name: str) -> list[str]:
    """Return what a program may rely on about a name, or nothing if this tree lacks it."""
    if name.startswith("$"):
        return [name] if f'"{name[1:]}"' in _source() else []
    if " " in name:
        return [name + _command_lines()[name]] if name in _command_lines() else []
    owner, _, member = name.rpartition(".")
    if member == "__init__":
        return [name + _parameters(find(owner))] if isinstance(find(owner), type) else []
    return [] if (thing := find(name)) is MISSING else list(_facts(name, thing))


def _facts(name: str, thing: Any) -> Iterator[str]:
    if isinstance(thing, enum.Enum):
        yield f"{name} = {thing.value!r}"
    elif isinstance(thing, classmethod | staticmethod):
        yield name + _parameters(thing.__func__, skipped=isinstance(thing, classmethod))
    elif inspect.isfunction(thing) or inspect.ismethod(thing):
        yield name + _parameters(thing, skipped=isinstance(find(name.rpartition(".")[0]), type))
    else:
        yield name
    if isinstance(thing, type) and issubclass(thing, BaseException):
        bases = [base.__name__ for base in thing.__mro__[1:-2]]
        caught_as = [base for base in bases if base in errors.__all__ or hasattr(builtins, base)]
        if "EchoMQError" in caught_as:
            caught_as.remove("Exception")  # the line of `EchoMQError` says that
        yield from (f"{name} is a {base}" for base in caught_as)


def find(path: str) -> Any:
    """Return the object with this dotted name, None for an attribute that only instances have, or `MISSING`."""
    first, *rest = path.split(".")
    thing: Any = importlib.import_module(first)
    for name in rest:
        if isinstance(thing, type):
            thing = inspect.getattr_static(thing, name, None) if name in members(thing) else MISSING
        elif inspect.ismodule(thing) and not hasattr(thing, name):
            try:
                thing = importlib.import_module(f"{thing.__name__}.{name}")
            except ModuleNotFoundError:
                thing = MISSING
        else:
            thing = getattr(thing, name, MISSING)
        if thing is MISSING:
            break
    return thing


@cache
def members(kind: type, *, inherited: bool = True) -> dict[str, bool]:
    """Return the members in our source of a class, each with whether it is a field. Fields are always inherited."""
    if is_typeddict(kind):
        return dict.fromkeys(kind.__annotations__, True)
    found: dict[str, bool] = {}
    for base in reversed(kind.__mro__):
        if base.__module__.startswith("echomq"):
            with suppress(OSError):  # a class that is made at run time has no source
                found |= {name: is_field for name, is_field in _own(base) if is_field or inherited or base is kind}
    return found


@cache
def _own(kind: type) -> list[tuple[str, bool]]:
    (definition,) = ast.parse(textwrap.dedent(inspect.getsource(kind))).body
    found: list[tuple[str, bool]] = []
    for node in ast.walk(definition):
        match node:
            case ast.Attribute(value=ast.Name(id="self"), attr=name, ctx=ast.Store()):
                found.append((name, False))
    for statement in definition.body:
        for node in statement.body if isinstance(statement, ast.If) else [statement]:
            match node:
                case ast.FunctionDef(name=name) | ast.AsyncFunctionDef(name=name):
                    found.append((name, False))
                case ast.AnnAssign(target=ast.Name(id=name)):
                    found.append((name, True))
                case ast.Assign(targets=[ast.Name(id=name)]) if issubclass(kind, enum.Enum):
                    found.append((name, True))
    return found


def _parameters(function: Any, *, skipped: int = 0) -> str:
    """Return the parameters after the first `skipped` as one would write them, with `...` for each default."""
    try:
        given = list(inspect.signature(function).parameters.values())[skipped:]
    except ValueError:  # an error without a constructor of its own
        return ""
    plain: dict[str, inspect.Parameter] = {}
    for each in given:
        if each.kind is each.VAR_KEYWORD and (options := _unpacked(str(each.annotation))):
            for name in options.__annotations__:
                plain.setdefault(name, inspect.Parameter(name, each.KEYWORD_ONLY, default=...))
        elif not each.name.startswith(HIDDEN):
            default = each.empty if each.default is each.empty else ...
            plain[each.name] = each.replace(annotation=each.empty, default=default)
    return str(inspect.Signature(list(plain.values()))).replace("Ellipsis", "...")


def _unpacked(annotation: str) -> Any:
    """Return the `TypedDict` in `Unpack[...]`, which its module may import only for type checkers."""
    if named := re.search(r"Unpack\[(?:[\w.]+\.)?(\w+)", annotation):
        ours = [module for name, module in list(sys.modules.items()) if name.startswith("echomq")]
        return next(filter(is_typeddict, (vars(module).get(named[1]) for module in ours)), None)
    return None


@cache
def _source() -> str:
    return "".join(path.read_text(encoding="utf-8") for path in [*ROOT.glob("src/**/*.py"), *ROOT.glob("*.py")])


@cache
def _command_lines() -> dict[str, str]:
    return dict(_command_parts("echomq", typer.main.get_command(program.build())))


def _command_parts(name: str, command: Any) -> Iterator[tuple[str, str]]:
    """Yield a command with its arguments, each of its flags with what it takes, and the same for its subcommands."""
    arguments = [each for each in command.params if each.param_type_name == "argument"]
    words = [f"*{a.name}" if a.nargs == -1 else a.name if a.required else f"{a.name}=..." for a in arguments]
    if words and arguments[-1].nargs != -1:
        words.append("/")
    yield name, f"({', '.join(words)})"
    for option in command.params:
        if option.param_type_name == "option":
            for flag in (*option.opts, *option.secondary_opts):
                yield f"{name} {flag}", " is a flag" if option.is_flag else " is a value"
    for inner_name, inner in getattr(command, "commands", {}).items():
        yield from _command_parts(f"{name} {inner_name}", inner)
