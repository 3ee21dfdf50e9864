"""A program may make, change, compare, copy and take apart every value that was a dataclass or a named tuple.

`values.txt` has one of each, whole, and another once it has gained fields. To promise a later one, add it.
"""

from __future__ import annotations

import ast
import copy
import dataclasses
import importlib
import pickle
from pathlib import Path
from typing import Any

import pytest

from promises.face import MODULES

VALUES = Path(__file__).with_name("values.txt").read_text().splitlines()
NAMED_TUPLES = [
    line
    for line in VALUES
    if line.startswith(("echomq.jobs.Claimed(", "echomq.jobs.Finished(", "echomq.wire.Service("))
]
STRUCTS = [line for line in VALUES if line.startswith(("echomq.Failure(", "echomq.Success("))]
NAMES: dict[str, Any] = {module: importlib.import_module(module) for module in MODULES}


def made(line: str) -> tuple[Any, dict[str, Any]]:
    """The value that a line makes, and the arguments by which it does."""
    call = ast.parse(line, mode="eval").body
    assert isinstance(call, ast.Call)
    return eval(line, NAMES), {str(each.arg): eval(ast.unparse(each.value), NAMES) for each in call.keywords}


@pytest.mark.parametrize("line", VALUES, ids=lambda line: line.partition("(")[0])
def test_value_types_keep_their_fields_and_support_copy_and_pickle(line: str) -> None:
    value, given = made(line)
    assert {name: getattr(value, name) for name in given} == given
    assert value == copy.copy(value) == copy.deepcopy(value) == pickle.loads(pickle.dumps(value))


@pytest.mark.parametrize(
    "line", [line for line in VALUES if line not in NAMED_TUPLES + STRUCTS], ids=lambda line: line.partition("(")[0]
)
def test_former_dataclasses_still_support_the_dataclass_api(line: str) -> None:
    value, given = made(line)
    fields = dataclasses.fields(value)[: len(given)]
    assert dataclasses.is_dataclass(value)
    assert [each.name for each in fields] == list(given)
    assert {name: dataclasses.asdict(value)[name] for name in given} == given
    assert dataclasses.astuple(value)[: len(given)] == tuple(given.values())
    by_name = {each.name: given[each.name] for each in fields if each.kw_only}
    by_place = {name: argument for name, argument in given.items() if name not in by_name}
    assert type(value)(*by_place.values(), **by_name) == value
    assert type(value).__match_args__[: len(by_place)] == tuple(by_place)
    for name, argument in given.items():
        assert dataclasses.replace(value, **{name: argument}) == value


@pytest.mark.parametrize("line", NAMED_TUPLES, ids=lambda line: line.partition("(")[0])
def test_former_named_tuples_still_support_the_named_tuple_api(line: str) -> None:
    value, given = made(line)
    plain = tuple(given.values())
    first, *_, last = value
    assert (first, last) == (value[0], value[-1]) == (plain[0], plain[-1])
    assert (len(value), tuple(value), value[1:3], tuple(reversed(value))) == (
        len(plain),
        plain,
        plain[1:3],
        plain[::-1],
    )
    assert (value, hash(value)) == (plain, hash(plain))
    assert plain[0] in value
    assert value._fields == type(value)._fields == type(value).__match_args__ == tuple(given)
    assert value._asdict() == given
    assert type(value)(*plain) == type(value)._make(plain) == value == value._replace(**given)
    assert (value.index(first), value.count(first)) == (0, 1)
    assert value._replace(**{value._fields[0]: f"{first}z"}) > value
    match value:
        case [one, *_]:
            assert one == first
        case _:
            pytest.fail("it is matched as a sequence no more")
