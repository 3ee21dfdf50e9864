"""Load the Lua scripts, resolve their includes and compute their SHA-1.

A script is `lua/FAMILY/NAME.lua`. The families only help readers: a name is unique across them, and a file can move to
another family without changing any script.

A line `-- @include NAME` inserts `NAME.lua` from `lua/lib/` or from any family's `lib/`, at most once per script. Lua
creates a script's functions on every call, so rarely needed files are included inside a block: an indented `@include`
line, which may list several names, makes them visible only in that block. The word `SELF` is replaced by the name that
the script uses in refusals.
"""

from __future__ import annotations

import re
from functools import cache, cached_property
from hashlib import sha1
from pathlib import Path
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from importlib.resources.abc import Traversable

NATIVE: Final = frozenset(
    {
        "schedule",
        "reschedule",
        "promote",
        "delay",
        "enqueue",
        "enqueue_many",
        "claim",
        "complete_many",
        "complete_and_claim",
    }
)
"""The scripts that the native module also implements as commands, such as `EMQ.SCHEDULE` (protocol §5)."""

_INCLUDE: Final = re.compile(r"^( *)-- @include ([\w ]+)\n", re.MULTILINE)
_NO_CODE: Final = re.compile(r"\n[ \t]*(?:--(?! @include ).*)?(?=\n)")
"""Matches a blank or comment line of Lua, together with the line break before it.

A pattern that starts with a line break is much faster to search for than one that starts with `^`.
"""


@cache
def _folder() -> Traversable:
    """Return the folder of the scripts. Only a zipped package needs `importlib.resources`, which is slow to import."""
    if (folder := Path(__file__).with_name("lua")).is_dir():
        return folder
    from importlib.resources import files

    return files("echomq.protocol") / "lua"


@cache
def _files() -> dict[str, Traversable]:
    """Return the Lua files by their paths without the family: `NAME.lua` or `lib/NAME.lua`."""
    found: dict[str, Traversable] = {}
    folders = [_folder()]
    for folder in folders:
        prefix = "lib/" if folder.name == "lib" else ""
        for entry in folder.iterdir():
            if entry.name.endswith(".lua"):
                found[prefix + entry.name] = entry
            elif entry.is_dir():
                folders.append(entry)
    return found


@cache
def _pieces(path: str) -> list[str]:
    """Split a Lua file at its includes: the leading code, then each include's indent, names and following code."""
    file = _files().get(path) or _folder() / path  # an unknown name raises FileNotFoundError
    code = _NO_CODE.sub("", "\n" + file.read_text("utf-8"))[1:]
    return _INCLUDE.split(code) if "@include" in code else [code]


def _code(path: str, seen: set[str]) -> str:
    """Return a Lua file's code with includes resolved. Comments are stripped to save server memory."""
    code, *rest = _pieces(path)
    for indent, names, following in zip(rest[::3], rest[1::3], rest[2::3], strict=True):
        in_scope = set(seen) if indent else seen
        for name in names.split():
            if name not in in_scope:
                in_scope.add(name)
                included = _code(f"lib/{name}.lua", in_scope)
                code += indent.join(["", *included.splitlines(keepends=True)]) if indent else included
        code += following
    return code


class Script:
    """One Lua script: its file name, source and hash, and its native command on wire 6 ("" if none)."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.native = "EMQ." + name.replace("_", "").upper() if name in NATIVE else ""

    def __repr__(self) -> str:
        return f"Script({self.name!r})"

    @cached_property
    def source(self) -> str:
        """The full text sent to the server."""
        return _code(f"{self.name}.lua", set()).replace("SELF", self.native or self.name)

    @cached_property
    def sha(self) -> str:
        """The SHA-1 of the source, as used by `EVALSHA`."""
        return sha1(self.source.encode(), usedforsecurity=False).hexdigest()


_registry: dict[str, Script] = {}


def script(name: str) -> Script:
    """Return the shared `Script` of that name."""
    return _registry.setdefault(name, Script(name))


def twins() -> tuple[Script, ...]:
    """The scripts that are also implemented as native commands, with `schedule` first."""
    return tuple(script(name) for name in sorted(NATIVE, key=lambda name: (name != "schedule", name)))


def registered() -> tuple[Script, ...]:
    """Return the scripts of all verb modules imported so far."""
    return tuple(_registry.values())
