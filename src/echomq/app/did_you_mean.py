"""Suggest corrections for misspelled names and keyword arguments."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from difflib import get_close_matches

from echomq.app.migration_hints import keyword_advice
from echomq.identity.text import MAX_CHARS, printable


def nearest(name: str, known: Iterable[str]) -> str:
    """List the known names closest to `name`, for an error message. Only the start of a long name is compared."""
    names = sorted(known)
    close = get_close_matches(name[:MAX_CHARS], names, n=3, cutoff=0.5)
    return ", ".join(f"'{printable(candidate)}'" for candidate in close or names[:6]) or "none at all"


def check_keywords(
    what: str, given: Iterable[str], known: Sequence[str], hints: Mapping[str, str] | None = None
) -> None:
    """Raise `TypeError` for an unknown keyword argument.

    The message gives the keyword's entry in `hints`, or else the closest known keyword, or else all known keywords.
    """
    for keyword in given:
        if keyword not in known:
            near = get_close_matches(keyword[:MAX_CHARS], known, n=1)
            hint = f"did you mean {near[0]}?" if near else f"valid keywords are {', '.join(known)}"
            hint = (hints or {}).get(keyword, hint)
            # If these are job or send options, the unknown keyword may come from another queue library.
            if "max_attempts" in known:
                hint = keyword_advice(keyword) or hint
            raise TypeError(f"{what}() got an unexpected keyword argument {keyword!r:.200}; {hint}")
