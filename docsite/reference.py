"""Prepares the docstrings for the API reference. It is an extension of Griffe, which reads them for mkdocstrings."""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import griffe

_HIGH_LEVEL = tuple(
    f"echomq.{layer}." for layer in ("django", "integrations", "dashboard", "api", "testing", "worker", "app")
)
"""Where a name in a docstring means the class that `echomq` exports. The layers below have a `Retry` of their own."""

_INTERNAL = "internal_"
"""The prefix of members that only EchoMQ's own classes use. The reference leaves them out."""


class Reference(griffe.Extension):
    """Links class names, spells out defaults and private type aliases, and lists a class's fields in its docstring."""

    def on_package(self, *, pkg: griffe.Module, **_: Any) -> None:
        _remove_internal(pkg)
        objects, errors = list(_objects(pkg)), pkg["errors"]
        classes = {name: f"{module.path}.{name}" for module in (pkg, errors) for name in map(str, module.exports or ())}
        public = {name for module in pkg.modules.values() for name in map(str, module.exports or ())} | set(classes)
        aliases = {
            each.path: each.value
            for each in objects
            if isinstance(each, griffe.Attribute) and str(each.annotation) == "TypeAlias" and each.name not in public
        }
        for each in objects:
            if each.docstring and each.path.startswith(_HIGH_LEVEL):
                each.docstring.value = _with_links(each.docstring.value, classes)
            if isinstance(each, griffe.Attribute):
                each.annotation = _spelled_out(each.annotation, aliases)
            if isinstance(each, griffe.Function):
                each.returns = _spelled_out(each.returns, aliases)
                for parameter in each.parameters:
                    parameter.annotation = _spelled_out(parameter.annotation, aliases)
                    parameter.default = _value(parameter.default, pkg)
                    if (written := str(parameter.annotation)) in ("P.args", "P.kwargs"):
                        parameter.annotation = written  # or it is shortened to `args`
        for each in objects:
            if each.docstring and {"Args:", "Raises:"}.intersection(each.docstring.lines):
                _tidy(each.docstring.parsed, errors)
        # Subclasses list inherited fields too, so find all of them before removing any.
        for owner, fields in [(each, _fields(each)) for each in objects if isinstance(each, griffe.Class)]:
            _list_fields(owner, fields)


def _objects(parent: griffe.Object) -> Iterator[griffe.Object]:
    for member in parent.members.values():
        if isinstance(member, griffe.Object):
            yield member
            yield from _objects(member)


def _remove_internal(package: griffe.Module) -> None:
    """Remove internal members, and the parameters that a dataclass's constructor has for them."""
    for each in list(_objects(package)):
        if each.name.startswith(_INTERNAL) and each.parent:
            del each.parent.members[each.name]
        elif isinstance(each, griffe.Function):
            public = [parameter for parameter in each.parameters if not parameter.name.startswith(_INTERNAL)]
            each.parameters = griffe.Parameters(*public)


def _with_links(text: str, classes: dict[str, str]) -> str:
    return re.sub(
        r"`([A-Z]\w+)`", lambda name: f"[{name[0]}][{classes[name[1]]}]" if name[1] in classes else name[0], text
    )


def _spelled_out(annotation: Any, aliases: dict[str, Any]) -> Any:
    """Return an annotation with each of these aliases, given by their paths, replaced by what it stands for."""
    if isinstance(annotation, list):
        return [_spelled_out(each, aliases) for each in annotation]
    if isinstance(annotation, griffe.ExprName):
        others = dict(aliases)  # without this one, in case it is recursive
        meaning = others.pop(annotation.canonical_path, None)
        return _spelled_out(meaning, others) if isinstance(meaning, griffe.Expr) else annotation
    if isinstance(annotation, griffe.ExprSubscript | griffe.ExprBinOp | griffe.ExprTuple | griffe.ExprList):
        parts = {each.name: getattr(annotation, each.name) for each in dataclasses.fields(annotation)}
        return type(annotation)(**{name: _spelled_out(part, aliases) for name, part in parts.items()})
    return annotation


def _value(default: str | griffe.Expr | None, package: griffe.Module) -> str | griffe.Expr | None:
    """Return a default with our constants replaced by what they are set to."""
    if isinstance(default, griffe.ExprCall):
        for argument in default.arguments:
            if isinstance(argument, griffe.ExprKeyword):
                argument.value = _value(argument.value, package) or argument.value
    elif isinstance(default, griffe.ExprName | griffe.ExprAttribute) and default.canonical_name.isupper():
        with suppress(KeyError):  # it is not one of ours
            constant = package[default.canonical_path.removeprefix(f"{package.name}.")]
            if constant.parent.is_module:
                return _value(constant.value, package)
    return default


def _tidy(sections: list[griffe.DocstringSection], errors: griffe.Module) -> None:
    """Drop a parameter's default where the text states it, and link the errors that are raised."""
    for section in sections:
        if isinstance(section, griffe.DocstringSectionParameters):
            for parameter in section.value:
                if "Default:" in parameter.description or parameter.name.startswith("*"):
                    parameter.value = None
        elif isinstance(section, griffe.DocstringSectionRaises):
            for error in section.value:
                if (name := str(error.annotation)) in errors.members:
                    error.annotation = griffe.ExprName(name, errors)


def _fields(owner: griffe.Class) -> list[griffe.Attribute]:
    """Return the public fields, options or enum members that are declared in the bodies of a class and its bases."""
    is_enum = any(str(base).endswith("Enum") for base in owner.bases)
    found = {
        name: member
        for each in reversed([owner, *owner.mro()])
        for name, member in each.members.items()
        if isinstance(member, griffe.Attribute)
        and not name.startswith("_")
        and member.lines[0].lstrip().startswith(f"{name} =" if is_enum else f"{name}:")
    }
    return list(found.values())


def _list_fields(owner: griffe.Class, fields: list[griffe.Attribute]) -> None:
    """Move the fields into the docstring, unless that lists its own, or the class only combines two others."""
    if owner.docstring is None or not fields:
        return
    sections = owner.docstring.parsed  # while the fields are there, since it takes their types
    only_combines = len(owner.bases) > 1 and not owner.members
    for each in fields:
        owner.members.pop(each.name, None)
    if only_combines or {"Args:", "Attributes:"}.intersection(owner.docstring.lines):
        return
    title = "Options:" if owner.name.endswith("Dict") else "Fields:" if fields[0].annotation else "Members:"
    bare = [
        f"`{each.name}: {each.annotation}`" if each.annotation else f"`{each.name}`"
        for each in fields
        if not each.docstring
    ]
    if bare:
        sections.append(griffe.DocstringSectionText(f"**{title}** {', '.join(bare)}"))
    described = [
        griffe.DocstringAttribute(each.name, description=each.docstring.value, annotation=each.annotation)
        for each in fields
        if each.docstring
    ]
    if described:
        sections.append(griffe.DocstringSectionAttributes(described, f"More {title.lower()}" if bare else title))
