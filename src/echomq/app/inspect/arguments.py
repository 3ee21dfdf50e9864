"""Formats a job's arguments, meta and result as text. Pages and searches use the same text, so they agree."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping, Sequence
from copy import deepcopy
from dataclasses import dataclass, field
from typing import Any, Final, TypeAlias, cast

from msgspec.structs import replace

from echomq.app.errors import EnvelopeError
from echomq.app.payload.encoding import Envelope, decode, decode_body
from echomq.app.payload.lazy_imports import signature_of
from echomq.app.payload.placeholders import placeholders_of
from echomq.app.payload.return_values import ReturnValue, is_coded
from echomq.app.payload.user_codecs import Codecs
from echomq.protocol.views.job_details import Field

Mask: TypeAlias = Callable[[str, Any], object]

_HIDDEN: Final = "(hidden)"
_RECORD_FIELDS: Final = frozenset(("id", "name", "queue", "args", "kwargs"))
"""The fields by which a callback's argument (a `Success` or a `Failure`) is recognized in JSON."""

_NO_CODECS: Final = Codecs(None)
_as_json: Final = json.JSONEncoder(ensure_ascii=False, default=str).encode


@dataclass(frozen=True, slots=True)
class ValueWriter:
    """Formats a job's values for display, applying the viewer's mask and codecs."""

    jobs: Mapping[str, Any] = field(default_factory=dict[str, Any])
    """The app's job functions by name, used to find the names of positional arguments."""
    mask: Mask | None = None
    codecs: Codecs | None = None
    """The codecs for decoding values. Without them, encoded values are not shown."""
    _positions: dict[tuple[str, int], list[str]] = field(default_factory=dict[tuple[str, int], list[str]])

    def arguments(self, payload: Field) -> list[str]:
        """Return each argument as `name=value`, or a single note that explains why the arguments are not shown."""
        if not payload.whole:
            return [f"({payload.size:,} bytes)"]
        try:
            call = self.opened(decode(payload.value))
        except EnvelopeError:
            return [_HIDDEN if self.mask else payload.text]
        if call.codec is None:
            return self.named(call.job, call.args, call.kwargs, placeholders_of(call))
        tried = self.codecs is not None and self.codecs.get(call.codec) is not None
        return [f"(encoded by {call.codec}{', which cannot decode it' * tried})"]

    def opened(self, call: Envelope) -> Envelope:
        """Return the envelope with its arguments decoded and `codec` cleared, or unchanged if it cannot be decoded."""
        if call.codec is None or self.codecs is None or (codec := self.codecs.get(call.codec)) is None:
            return call
        try:
            return replace(decode_body(call, codec), codec=None)
        except EnvelopeError:
            return call

    def named(
        self,
        job: str,
        args: Sequence[object],
        kwargs: Mapping[str, object],
        placeholders: Sequence[tuple[int | str, str]] = (),
    ) -> list[str]:
        """Return each argument as `name=value`, or as its value alone if its name is unknown."""
        names, placeholder_text = self.positional_names(job, len(args))[: len(args)], dict(placeholders)
        unnamed = range(len(names), len(args))
        # A mask works by argument name, so a value whose name is unknown has to be hidden.
        return [
            *(f"{name}={placeholder_text.get(at) or self.value(name, args[at])}" for at, name in enumerate(names)),
            *(placeholder_text.get(at) or (_HIDDEN if self.mask else _format_value(args[at])) for at in unnamed),
            *(f"{name}={placeholder_text.get(name) or self.value(name, value)}" for name, value in kwargs.items()),
        ]

    def result(self, stored: Field, name: str = "result") -> str:
        """Format a result, or a value that is stored like a result. The mask is called with `name`."""
        if not stored.whole:
            return f"({stored.size:,} bytes)"
        if is_coded(stored.value) and self.codecs is None:
            return "(encoded)"
        value = ReturnValue("", None, self.codecs or _NO_CODECS, 0).plain(stored.value)
        return "" if value is None else self.value(name, value)

    def value(self, name: str, value: object) -> str:
        """Format a value, after passing it through the mask if there is one."""
        try:
            return _format_value(self._apply_mask(name, deepcopy(value)) if self.mask else value)
        except Exception as error:  # noqa: BLE001  (a mask may raise anything, and its message may quote the secret)
            return f"(hidden: the mask function raised {type(error).__name__})"

    def _apply_mask(self, name: str, value: object) -> object:
        assert self.mask is not None
        self._mask_inside(value)
        return self.mask(name, value)

    def _mask_inside(self, value: object) -> None:
        """Apply the mask, in place, to each field inside a value.

        A `Success` or a `Failure` is masked as it would be on the page of the job that it describes.
        """
        if isinstance(value, list):
            for item in cast("list[object]", value):
                self._mask_inside(item)
        elif isinstance(value, dict):
            fields = cast("dict[str, Any]", value)
            if fields.get("type") in ("success", "failure") and fields.keys() >= _RECORD_FIELDS:
                self._mask_record(fields)
            else:
                fields.update({name: self._apply_mask(name, item) for name, item in fields.items()})

    def _mask_record(self, record: dict[str, Any]) -> None:
        if args := record["args"]:
            names = self.positional_names(record["name"], len(args))
            known = [self._apply_mask(name, value) for name, value in zip(names, args, strict=False)]
            record["args"] = known + [_HIDDEN] * (len(args) - len(known))
        for part in ("kwargs", "meta"):
            if record.get(part):
                record[part] = {name: self._apply_mask(name, value) for name, value in record[part].items()}
        if record.get("result") is not None:
            record["result"] = self._apply_mask("result", record["result"])

    def positional_names(self, name: str, count: int) -> list[str]:
        """Return the parameter names for a job's `count` positional arguments, or [] if the app lacks the job."""
        if not count or (job := self.jobs.get(name)) is None:
            return []
        if (name, count) not in self._positions:
            names: list[str] = []
            for parameter in signature_of(job.function).parameters.values():
                if parameter.kind is parameter.VAR_POSITIONAL:
                    names += [parameter.name] * count
                elif parameter.kind < parameter.VAR_POSITIONAL and parameter.name not in job.arguments.needs:
                    names.append(parameter.name)
            self._positions[name, count] = names
        return self._positions[name, count]


def functions_of(mq: object) -> Mapping[str, Any]:
    """Return an app's job functions by name and alias. A bare client, or None, has none."""
    return getattr(mq, "names", {})


def _format_value(value: object) -> str:
    try:
        return f'"{value}"' if isinstance(value, str) else _as_json(value)
    except RecursionError:
        return "(nested too deeply)"
