"""Cutting and escaping untrusted text."""

from __future__ import annotations

from echomq.helpers.text import counted, first_line, is_printable, printable


def test_control_characters_are_escaped() -> None:
    assert printable("a\x1b[2J\r\u202eb\n") == r"a\x1b[2J\r\u202eb\n"


def test_first_line_skips_blank_lines() -> None:
    assert printable(first_line("\n  \n first \x07\nsecond")) == r"first \x07"
    assert first_line(None) == ""


def test_unicode_spaces_and_joiners_are_printable_and_not_escaped() -> None:
    for name in ("東京\u3000店", "می\u200cروم", "a\xa0b", "👩\u200d💻"):
        assert (is_printable(name), printable(name), printable(f"{name}\t")) == (True, name, rf"{name}\t")
    assert not any(map(is_printable, "\n\t\x1b\x85\u2028\ud800"))


def test_bidi_marks_count_as_printable_but_are_escaped() -> None:
    for mark in "\u061c\u200e\u200f\u202a\u202b\u202c\u202d\u202e\u2066\u2067\u2068\u2069":
        assert (is_printable(mark), printable(mark)) == (True, f"\\u{ord(mark):04x}")


def test_counted_function_picks_the_singular_or_plural_noun() -> None:
    assert [counted(n, "job is", "jobs are") for n in (0, 1, 1_000)] == ["0 jobs are", "1 job is", "1,000 jobs are"]
    assert [counted(n, "job") for n in (1, 2)] == ["1 job", "2 jobs"]
