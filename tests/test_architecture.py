"""docs/architecture.md and its pictures name only files that exist, and show the layers that `make check` enforces."""

from __future__ import annotations

import re
import tomllib
from pathlib import Path
from xml.etree import ElementTree as ET

import pytest

from support import lua_files

ROOT = Path(__file__).parent.parent
PACKAGE = ROOT / "src" / "echomq"
DOCS = ROOT / "docs"
PAGE = (DOCS / "architecture.md").read_text(encoding="utf-8")
PICTURES = re.findall(r"\]\((pictures/[\w-]+\.svg)\)", PAGE)
PATH = re.compile(r"[\w/]+\.(?:py|lua)\b|\b\w[\w/]*/(?!\w)")


def labels(picture: str) -> list[ET.Element]:
    return ET.parse(DOCS / picture).findall(".//{*}text")


def layers() -> list[str]:
    contracts = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["importlinter"]["contracts"]
    (rows,) = [each["layers"] for each in contracts if each.get("containers") == ["echomq"]]
    return " | ".join(rows).split(" | ")


def exists(path: str) -> bool:
    """A path starts in the package or in its Lua folder. A bare name is that of any file in the package."""
    if "/" not in path:
        return any(PACKAGE.rglob(path))
    return (PACKAGE / path).exists() or (lua_files.FOLDER / path).exists()


def test_every_path_on_the_page_exists() -> None:
    named = {path for code in re.findall(r"`([^`\n]+)`", PAGE) for path in PATH.findall(code)}
    assert {"runtime/consumer/", "app/jobs/resuming/memo.py", "admit.lua"} <= named
    assert sorted(path for path in named if not exists(path)) == []


def test_every_path_in_a_picture_exists() -> None:
    named = {path for picture in PICTURES for label in labels(picture) for path in PATH.findall(label.text or "")}
    assert {"app/client/sending.py", "lease_keeper.py", "promote.lua"} <= named
    assert sorted(path for path in named if not exists(path)) == []


def test_the_table_of_folders_has_every_package_in_the_order_of_the_layers() -> None:
    listed = re.findall(r"^\| `(\w+)(?:/|\.py)` \|", PAGE.partition("\n## ")[0], re.MULTILINE)
    assert listed == [*layers(), "_system"]
    assert {path.parent.name for path in PACKAGE.glob("*/__init__.py")} <= set(listed)


def test_architecture_page_mentions_every_lua_script_folder() -> None:
    families = {path.parent.name for path in lua_files.SCRIPTS.values()}
    assert families - set(re.findall(r"`(\w+)/", PAGE)) == set()


def test_layer_diagram_matches_the_import_linter_contract() -> None:
    drawn = [label for label in labels("pictures/architecture-layers.svg") if label.get("class") == "layer"]
    drawn.sort(key=lambda label: (int(label.attrib["y"]), int(label.attrib["x"])))
    assert [label.text for label in drawn] == layers()


@pytest.mark.parametrize("picture", PICTURES)
def test_a_picture_has_a_title_and_can_be_scaled(picture: str) -> None:
    svg = ET.parse(DOCS / picture).getroot()
    assert svg.findtext("{*}title")
    assert svg.get("viewBox")
