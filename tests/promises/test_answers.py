"""A script that reads the exit codes and the JSON of the commands goes on reading them.

`answers.txt` has what they are; `answers.py` says how to add what is new.
"""

from __future__ import annotations

import pytest

from promises.answers import PROMISED, ask, broken, read


@pytest.mark.parametrize("stored", PROMISED)
def test_every_command_answers_as_promised(stored: str) -> None:
    promised = read(stored)
    if wrong := broken(promised, ask(stored, list(promised))):
        pytest.fail("\n".join(wrong), pytrace=False)


@pytest.mark.parametrize(
    ("before", "after"), [(".a int", ".a int"), (".a null", ".a null"), (".a null", ".a int"), (".a null", ".a list")]
)
def test_more_is_fine(before: str, after: str) -> None:
    assert not broken({"echomq": [before]}, {"echomq": [".b int", after]})


@pytest.mark.parametrize(
    ("before", "after"),
    [(".a int", ".b int"), (".a null", ".ab int"), (".a int", ".a str"), (".a int", ".a null"), ("exits with 0", "")],
)
def test_less_is_a_breach(before: str, after: str) -> None:
    assert broken({"echomq": [before]}, {"echomq": [after]})
