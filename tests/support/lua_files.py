"""The package's Lua files, for the tests that check every one. They are listed here without the loader's help."""

from __future__ import annotations

from pathlib import Path

from echomq.protocol import scripts

FOLDER = Path(scripts.__file__).parent / "lua"
FILES = sorted(FOLDER.rglob("*.lua"))
SCRIPTS = {path.stem: path for path in FILES if path.parent.name != "lib"}
PIECES = {path.stem: path for path in FILES if path.parent.name == "lib"}
"""The files that scripts include."""

# A check of all files would pass if there were none.
assert len(SCRIPTS) > 100, f"the scripts are not in {FOLDER}"
assert len(PIECES) > 80, f"the shared pieces are not in {FOLDER}"
