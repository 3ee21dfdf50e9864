"""Finds the names that the user's manual shows, in the forms that `package.py` describes.

They are what the reference renders for its `:::` lines, the commands, flags and variables, and whatever the guides, the
README and the examples use. The pages for contributors don't count.
"""

from __future__ import annotations

import ast
import enum
import inspect
import re
from collections.abc import Iterator
from typing import is_typeddict

import echomq
from promises.package import HIDDEN, ROOT, describe, find, members

REFERENCE = ROOT / "docs" / "reference"
_FOR_CONTRIBUTORS = ("architecture.md", "protocol.md")
_SPECIAL = ("__enter__", "__aenter__", "__iter__", "__aiter__", "__call__", "__await__")
"""What the manual shows without a name, as `with`, `for`, a call or `await`."""


def shown() -> set[str]:
    examples = [path for path in ROOT.glob("examples/**/*") if path.suffix in (".py", ".md", ".yaml", ".service")]
    pages = [ROOT / "README.md", *ROOT.glob("docs/**/*.md"), *examples]
    texts = {page: page.read_text(encoding="utf-8") for page in pages if page.name not in _FOR_CONTRIBUTORS}
    names = set(_commands(texts[REFERENCE / "commands.md"]))
    names |= {f"${name}" for name in re.findall(r"^## `(\w+)`", texts[REFERENCE / "variables.md"], re.MULTILINE)}
    for page, text in texts.items():
        names.update(_in_guide(text))
        if page.parent == REFERENCE:
            names.update(_in_reference(text))
    classes = {name: kind for name in names if name.startswith("echomq.") and isinstance(kind := find(name), type)}
    names.update(_attributes(" ".join(texts.values()), classes))
    names.update(list(_inherited(names, classes)))
    # A guide also has words that only look like names, such as a logger's name or another library's method.
    return set(filter(describe, names))


def _commands(text: str) -> Iterator[str]:
    def flags(section: str) -> list[list[str]]:
        cells = re.findall(r"^\| `([^`]+)`", section, re.MULTILINE)
        return [re.findall(r"(?:^|, | / )(--?[a-zA-Z][\w-]*)", cell) for cell in cells]

    common = flags(text.partition("## Common options")[2].partition("\n## ")[0])
    for command, section in re.findall(r"^## `(echomq [^`]+)`\n(.*?)(?=^## |\Z)", text, re.MULTILINE | re.DOTALL):
        yield command
        taken = set(re.findall(r"`(-[\w-]+)", section.partition("[Common options]")[2]))
        for spellings in [*flags(section), *filter(taken.intersection, common)]:
            yield from (f"{command} {flag}" for flag in spellings)


def _in_reference(text: str) -> Iterator[str]:
    yield from (f"echomq.{word}" for word in re.findall(r"`(\w+)`", text) if word in echomq.__all__)
    for path, block in re.findall(r"^::: (\S+)\n((?: +.*\n)*)", text, re.MULTILINE):
        yield from _rendered(path, dict(re.findall(r"^ {6}(\w+): (.*(?:\n {8}.*)*)", block, re.MULTILINE)))


def _rendered(path: str, options: dict[str, str]) -> Iterator[str]:
    """Yield what mkdocstrings shows for a `:::` line with these options."""
    yield path
    thing = find(path)
    if inspect.ismodule(thing):
        filters = [rule.removeprefix("!") for rule in ast.literal_eval(options.get("filters", "[]"))]
        for name in thing.__all__:
            if not any(re.search(rule, name) for rule in filters):
                yield from _rendered(f"{path}.{name}", options)
            elif find(f"echomq.{name}") is getattr(thing, name):  # it is rendered under its shorter name
                yield f"{path}.{name}"
    elif isinstance(thing, type):
        if options.get("merge_init_into_class") != "false" and not (
            is_typeddict(thing) or issubclass(thing, enum.Enum)
        ):
            yield f"{path}.__init__"
        yield from (f"{path}.{name}" for name in _rendered_members(thing, options))


def _rendered_members(kind: type, options: dict[str, str]) -> set[str]:
    if "members" in options:
        names = set(re.findall(r"\w+", options["members"]))
    else:
        names = set(members(kind, inherited=options.get("inherited_members") != "false"))
    docstring = inspect.getdoc(kind) or ""
    names.update(re.findall(r"`(\w+)`", docstring), re.findall(r"^ +(\w+): ", docstring, re.MULTILINE))
    if not re.search(r"^(Args|Attributes):", docstring, re.MULTILINE):  # then docsite/reference.py lists the fields
        names.update(name for name, is_field in members(kind).items() if is_field)
    return {name for name in names if not name.startswith(HIDDEN)}.union(_SPECIAL)


def _in_guide(text: str) -> Iterator[str]:
    paths = re.findall(r"(?<![\w./-])echomq(?:\.[A-Za-z_]\w*)+", text)
    for module, names in re.findall(r"from (echomq[\w.]*) import (\([^)]*\)|[\w, ]+)", text):
        paths += [f"{module}.{name.split()[0]}" for name in names.strip("()").split(",") if name.strip()]
    paths += [f"echomq.EchoMQ.{name}" for name in re.findall(r"(?<![\w.:])mq\.([a-z]\w*)", text)]
    yield from (path for path in paths if not re.match(r"echomq\.(app|cli|protocol|worker\b|__)", path))
    for command, rest in re.findall(r"(?<![\w./-])(echomq [a-z]+)\b([^`|#\n]*)", text):
        yield command
        yield from (f"{command} {flag}" for flag in re.findall(r" (--?[\w-]+)", rest))


def _attributes(text: str, classes: dict[str, type]) -> Iterator[str]:
    """The class of `job` in a guide's `job.name` is unknown, so yield `name` for each class of `echomq` that has it."""
    used = set(re.findall(r"[\w)`]\.([a-z]\w*)\b(?!\()", text))
    for path, kind in classes.items():
        if path.count(".") == 1:
            names = (f"{path}.{name}" for name in used.intersection(members(kind)))
            yield from (name for name in names if not inspect.isfunction(find(name)))


def _inherited(names: set[str], classes: dict[str, type]) -> Iterator[str]:
    """A subclass, such as the `PlainJob` that `@mq.job` returns, has the members that the manual shows of its base."""
    for name in names:
        owner, _, member = name.rpartition(".")
        if owner in classes and member != "__init__":
            yield from (f"{path}.{member}" for path, kind in classes.items() if classes[owner] in kind.__mro__[1:])
