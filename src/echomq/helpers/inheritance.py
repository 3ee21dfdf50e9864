"""Passes a value to the children of `multiprocessing`, which import the program anew unless they are forks."""

from __future__ import annotations

from contextlib import suppress
from importlib import import_module

from echomq.helpers.loaded_modules import loaded


def pass_to_children(name: str, value: object) -> None:
    """Have `value` pickled for each child at its start. The child unpickles it before it loads its target.

    What it unpickles is passed to its own children in turn. An environment variable would not do, because the fork
    server keeps the environment of its first start. So this uses the private settings that every `Process` copies.
    """
    with suppress(Exception):  # a test suite may have put a stub in its place, which may raise anything
        import_module("multiprocessing")
    if (multiprocessing := loaded("multiprocessing", "current_process")) is not None:
        vars(multiprocessing.current_process())["_config"][f"echomq {name}"] = value
