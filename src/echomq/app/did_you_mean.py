"""Suggest corrections for misspelled names and keyword arguments."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from difflib import get_close_matches
from functools import WRAPPER_ASSIGNMENTS, wraps
from inspect import signature
from typing import TypeVar, cast

from echomq.app.migration_hints import IN_APPS, keyword_advice
from echomq.helpers.text import MAX_CHARS, printable

F = TypeVar("F", bound=Callable[..., None])


def similar(name: str, known: Iterable[str], cutoff: float) -> str:
    """List up to three known names that are at least `cutoff` similar to the start of `name`, or return ""."""
    return _listed(get_close_matches(name[:MAX_CHARS], list(known), n=3, cutoff=cutoff))


def nearest(name: str, known: Iterable[str]) -> str:
    """List the known names closest to `name`, or else the first few, for an error message."""
    names = sorted(known)
    return similar(name, names, 0.5) or _listed(names[:6]) or "none at all"


def _listed(names: Iterable[str]) -> str:
    return ", ".join(f"'{printable(name)}'" for name in names)


def check_keywords(
    what: str, given: Iterable[str], known: Sequence[str], hints: Mapping[str, str] | None = None
) -> None:
    """Raise `TypeError` for an unknown keyword argument.

    The message gives the keyword's entry in `hints`, or else the closest known keyword, or else all known keywords.
    """
    for keyword in given:
        if keyword not in known:
            # Job and send options have many lookalikes in other queue libraries, so only a typo gets a suggestion.
            are_options = "max_attempts" in known
            near = get_close_matches(keyword[:MAX_CHARS], known, n=1, cutoff=0.75 if are_options else 0.6)
            hint = f"did you mean {near[0]}?" if near else f"valid keywords are {', '.join(known)}"
            if are_options:
                hint = keyword_advice(keyword) or hint
            raise _unexpected(what, keyword, (hints or {}).get(keyword, hint))


def with_keyword_advice(init: F) -> F:
    """Decorate an `__init__`, so that another queue library's keyword raises with advice, and not Python's guess."""

    @wraps(init, assigned=(*WRAPPER_ASSIGNMENTS, "__kwdefaults__"))
    def checked(self: object, /, *args: object, **kwargs: object) -> None:
        try:
            init(self, *args, **kwargs)
        except TypeError:
            for keyword in kwargs:
                advice = IN_APPS.get(keyword) or keyword_advice(keyword)
                if advice and keyword not in signature(init).parameters:
                    raise _unexpected(type(self).__name__, keyword, advice) from None
            raise

    return cast("F", checked)


def _unexpected(what: str, keyword: str, hint: str) -> TypeError:
    return TypeError(f"{what}() got an unexpected keyword argument {keyword!r:.200}; {hint}")
