"""Cutting and escaping untrusted text."""

from __future__ import annotations

from echomq.identity.text import first_line, printable


def test_control_characters_are_escaped() -> None:
    assert printable("a\x1b[2J\r\u202eb\n") == r"a\x1b[2J\r\u202eb\n"


def test_the_first_line_is_the_first_that_is_not_blank() -> None:
    assert printable(first_line("\n  \n first \x07\nsecond")) == r"first \x07"
    assert first_line(None) == ""
