"""Convert the command-line words of `echomq send` into job arguments, using the job function's annotations."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Final

import msgspec

from echomq.app.payload.exact_decimals import with_all_digits
from echomq.app.payload.signature import Arguments, Parameter
from echomq.cli.file_text import file_text
from echomq.identity.errors import InvalidInputError
from echomq.protocol.validation import MAX_PAYLOAD

_LITERALS: Final = {"true": True, "yes": True, "1": True, "false": False, "no": False, "0": False, "none": None}
_MAX_FILE_SIZE_FACTOR: Final = 16
"""The maximum size of an argument file, as a multiple of `max_payload`.

A file may be larger than the payload, because its indentation and escapes are not sent.
"""
_PIECE_BYTES: Final = 1 << 20
_TAGGED: Final = re.compile(r"\s*(\[[^\[\]]*\]:?\s*)+(?<=\s)[^\s\[\]{},]")
"""Text after a tag in brackets, such as `[db1] disk full`, which nobody means as JSON."""


@dataclass(frozen=True)
class _File:
    """The file that holds an argument. The path `-` is standard input."""

    path: str
    max_bytes: int

    def read(self) -> bytes:
        data = bytearray()
        try:
            with open(0 if self.path == "-" else self.path, "rb", closefd=self.path != "-") as file:
                self._check_size(os.fstat(file.fileno()).st_size)
                while piece := file.read(_PIECE_BYTES):  # check the size while reading too, as a pipe reports none
                    data += piece
                    self._check_size(len(data))
        except OSError as error:
            raise InvalidInputError(f"could not read --arg-file {self.path!r:.200}: {error.strerror}") from None
        return bytes(data)

    def _check_size(self, size: int) -> None:
        if size > self.max_bytes:
            raise InvalidInputError(
                f"--arg-file {self.path!r:.200} has over {self.max_bytes:,} bytes, which is too large for the app's "
                "max_payload: send the file's path or URL instead"
            )

    def text(self) -> str:
        return file_text(self.read(), f"--arg-file {self.path!r:.200}")


def parse_arguments(
    arguments: Arguments, words: Sequence[str], files: Sequence[str] = (), max_payload: int = MAX_PAYLOAD
) -> tuple[tuple[object, ...], dict[str, object]]:
    """Return the job's `args` and `kwargs`.

    A word of the form `name=value` is a keyword argument if the function accepts that keyword. `files` are additional
    arguments of the same form, whose value is the path of a file to read.
    """
    file = partial(_File, max_bytes=min(_MAX_FILE_SIZE_FACTOR * max_payload, MAX_PAYLOAD))
    args: list[str | _File] = []
    kwargs: dict[str, str | _File] = {}
    for index, word in enumerate((*words, *files)):
        kind = str if index < len(words) else file
        name, equals, value = word.partition("=")
        if not (equals and arguments.takes_keyword(name)):
            args.append(kind(word))
        elif name in kwargs:
            raise InvalidInputError(f"argument {name!r} was passed twice: pass it only once")
        else:
            kwargs[name] = kind(value)
    if [*args, *kwargs.values()].count(file("-")) > 1:
        raise InvalidInputError(
            "--arg-file can read only one argument from standard input, but - was passed more than once"
        )
    try:
        arguments.named(tuple(args), dict(kwargs))
    except TypeError as error:
        raise InvalidInputError(f"{error}; the job takes {arguments.usage or 'no arguments'}") from None
    return (
        tuple(_value(arguments, index, given) for index, given in enumerate(args)),
        {name: _value(arguments, name, given) for name, given in kwargs.items()},
    )


def json_mistake(text: str, *, is_json: bool = False) -> str:
    """Describe the syntax error in text that is meant to be JSON, including its position.

    Text is meant to be JSON if `is_json` is set, or if it starts like a list or object. Return an empty string for any
    other text, and for valid JSON.
    """
    if not (is_json or text.lstrip().startswith(("[", "{"))):
        return ""
    try:
        json.loads(text)  # try json first, as it reports the line and column; msgspec then catches what json allows
        msgspec.json.decode(text)
    except json.JSONDecodeError as error:
        return f"{error}, near {text[max(error.pos - 20, 0) : error.pos + 20]!r}"
    except (msgspec.DecodeError, ValueError, RecursionError) as error:
        return str(error)
    return ""


def _value(arguments: Arguments, place: int | str, given: str | _File) -> object:
    parameter, why = arguments.parameter_at(place), ""
    label = f"argument {arguments.name_of(place)!r} of job {arguments.job!r}"
    # Pass raw bytes to a `bytes` parameter, because a string would be decoded as base64.
    if parameter.adapted.annotation in (bytes, bytes | None):
        return parameter.decode(os.fsencode(given) if isinstance(given, str) else given.read())
    text = given if isinstance(given, str) else given.text()
    readings = _interpretations(parameter, text)
    if isinstance(given, _File):
        # Also try the text without surrounding whitespace. A file usually ends in a newline, with which a value such as
        # a date would not parse.
        readings += _interpretations(parameter, text.strip())
    is_json_file = isinstance(given, _File) and given.path.lower().endswith(".json")
    mistake = json_mistake(text, is_json=is_json_file)
    if mistake and is_json_file:
        raise InvalidInputError(f"the .json file for {label} is not valid JSON: {mistake}")
    for reading in readings:
        try:
            value = parameter.decode(reading)
            if isinstance(reading, dict | list):
                value = with_all_digits(parameter, text.strip(), value)
        except Exception as error:  # noqa: BLE001  (a model's own checks may raise anything)
            why = str(error) if not why or isinstance(reading, dict | list) else why
            continue
        if mistake and isinstance(reading, str) and parameter.convert is None and not _TAGGED.match(text):
            raise InvalidInputError(
                f"{label} is not valid JSON: {mistake}; if it is text, annotate the parameter as str, or send it as a "
                "JSON string in double quotes"
            )
        return value
    if mistake:
        raise InvalidInputError(f"{label} does not match its type annotation as text, and is not valid JSON: {mistake}")
    raise InvalidInputError(
        f"{label} is {text!r:.100}, which does not match its type annotation: {why:.300}; write lists and objects as "
        "JSON, and dates as 2027-01-04"
    )


def _interpretations(parameter: Parameter, text: str) -> list[object]:
    """Return the possible interpretations of a command-line word, most likely first."""
    found: list[object] = []
    with suppress(msgspec.DecodeError, UnicodeError, RecursionError):
        found.append(msgspec.json.decode(text))
    if parameter.convert is None:
        return [*found, text]
    # Accept numbers such as 007 and .5 too, which are not valid JSON.
    if re.fullmatch(r"[+-]?[0-9]{0,30}\.?[0-9]{1,30}", text):
        found.append(float(text) if "." in text else int(text))
    if text.lower() in _LITERALS:
        found.append(_LITERALS[text.lower()])
    return [text, *found]
