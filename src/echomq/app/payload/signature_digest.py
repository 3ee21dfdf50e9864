"""A digest of the arguments that an app's jobs accept, by which workers tell that their code differs.

Every process with the same code must get the same digest, or each would leave a bad job to the others forever. So the
digest omits default values, and anything else that may hold an address, a time or the order of a set.
"""

from __future__ import annotations

import inspect
from collections.abc import Iterable
from contextlib import suppress
from enum import Enum
from hashlib import sha256
from types import UnionType
from typing import Any, Final, Literal, Union, get_args, get_origin, get_type_hints

from echomq.app.payload.signature import Arguments

_CONSTRAINTS: Final = ("gt", "ge", "lt", "le", "multiple_of", "min_length", "max_length", "pattern")
"""The attributes in which msgspec and pydantic keep the constraints of an `Annotated` type."""


def signature_digest(jobs: Iterable[Arguments], codec_names: Iterable[str]) -> str:
    """Hash the jobs' names and parameters, the fields of the classes in their annotations, and the codecs' names."""
    types = _Types()
    signatures = [
        (job.job, [(_parameter(parameter), types.describe(annotation)) for parameter, annotation in job.declared()])
        for job in jobs
    ]
    parts = (*signatures, *types.definitions.values(), *codec_names)
    return sha256(ascii(sorted(map(ascii, parts))).encode()).hexdigest()[:12]


def _parameter(parameter: inspect.Parameter) -> object:
    return parameter.name, parameter.kind.name, parameter.default is parameter.empty


class _Types:
    """Describes annotations. A class or an alias is described by its name, and defined once in `definitions`."""

    def __init__(self) -> None:
        self.definitions: dict[object, object] = {}

    def describe(self, annotation: Any) -> str:
        if (origin := get_origin(annotation)) is not None:
            parts = [self.describe(part) for part in get_args(annotation)]
            if origin in (Union, UnionType, Literal):
                return "|".join(sorted(parts))
            return f"{self.describe(origin)}[{','.join(parts)}]"
        if isinstance(annotation, str | bytes | int | float | None):
            return ascii(annotation)
        if isinstance(annotation, Enum):  # in a `Literal`
            return f"{type(annotation).__name__}.{annotation.name}"
        if not hasattr(annotation, "__name__"):  # the metadata of an `Annotated` type
            values = [getattr(annotation, name) for name in _CONSTRAINTS if hasattr(annotation, name)]
            return f"{type(annotation).__name__}({','.join(map(self.describe, values))})"
        with suppress(Exception):  # a class whose fields cannot be read is known only by its name
            if annotation not in self.definitions:
                self.definitions[annotation] = None  # a type may refer to itself
                self.definitions[annotation] = annotation.__name__, self._define(annotation)
        return str(annotation.__name__)

    def _define(self, kind: Any) -> object:
        if not inspect.isclass(kind):
            return self.describe(getattr(kind, "__value__", None) or getattr(kind, "__supertype__", None))
        if issubclass(kind, Enum):
            return sorted((member.name, self.describe(member.value)) for member in kind)
        if (fields := getattr(kind, "model_fields", None)) is not None:
            return [
                (name, field.alias, field.is_required(), *map(self.describe, (field.annotation, *field.metadata)))
                for name, field in fields.items()
            ]
        hints = {name: self.describe(hint) for name, hint in get_type_hints(kind, include_extras=True).items()}
        required_keys = sorted(getattr(kind, "__required_keys__", ()))
        if not hints or issubclass(kind, dict):
            return hints, required_keys
        return hints, [_parameter(parameter) for parameter in inspect.signature(kind).parameters.values()]
