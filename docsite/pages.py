"""Collects the site's pages in one folder: docs/, the Markdown files outside it, and the examples.

The pages link to each other as they lie in the repository. Their copies get links that work in the site.
"""

from __future__ import annotations

import posixpath
import re
import shutil
from pathlib import Path

from docsite import ROOT

DOCS = ROOT / "docs"
EXAMPLES = ROOT / "examples"

_OUTSIDE = {
    ROOT / "README.md": "index.md",
    ROOT / "CONTRIBUTING.md": "contributing.md",
    ROOT / "tests" / "README.md": "tests.md",
    ROOT / "CHANGELOG.md": "changelog.md",
    ROOT / "bench" / "README.md": "benchmarks.md",
    EXAMPLES / "README.md": "examples/index.md",
}
_NOT_SEARCHED = {
    "benchmarks.md",
    "protocol.md",
    "tests.md",
    "reference/low-level.md",
    "reference/runtime.md",
    "reference/verbs.md",
}
"""These use the words of the guides, and would be found first. Zensical's search can't rank a page lower."""
_LANGUAGES = {
    ".html": "html",
    ".py": "python",
    ".yaml": "yaml",
    ".yml": "yaml",
    ".json": "json",
    ".ini": "ini",
    ".service": "ini",
    "Dockerfile": "docker",
    ".dockerignore": "text",
}
_NOTE_FOR_CLONES = re.compile(r"^> Each `:::` line.*\n(?:>.*\n)*\n", re.MULTILINE)
"""Says how to read a page of the API reference in the repository. The site shows the entries themselves."""
_CODE_OR_LINK = re.compile(
    r"^```.*?^```$|`[^`\n]+`|(?P<picture>!?)\[(?P<text>[^\]]*)\]\((?P<path>[^)#:]+)(?P<anchor>#[^)]*)?\)",
    re.DOTALL | re.MULTILINE,
)


def collect(folder: Path) -> None:
    """Fill the folder with everything that the site is built from."""
    shutil.rmtree(folder, ignore_errors=True)
    shutil.copytree(DOCS, folder, ignore=shutil.ignore_patterns(".*"))
    shutil.copy(ROOT / "docsite" / "site.css", folder)
    pages = {page: page.relative_to(DOCS).as_posix() for page in DOCS.rglob("*.md")} | _OUTSIDE
    (folder / "examples").mkdir()
    for page, name in pages.items():
        settings = "---\nsearch:\n  exclude: true\n---\n" if name in _NOT_SEARCHED else ""
        text = with_site_links(_NOTE_FOR_CLONES.sub("", page.read_text(encoding="utf-8")), page, name)
        (folder / name).write_text(settings + text, encoding="utf-8")
    for example in EXAMPLES.iterdir():
        if files := _files(example):
            (folder / "examples" / f"{example.stem}.md").write_text(_example_page(example, files), encoding="utf-8")


def with_site_links(text: str, page: Path, name: str) -> str:
    """Return the text of `page`, which the site calls `name`. A link to a source file becomes its plain text."""

    def rewrite(found: re.Match[str]) -> str:
        if not found["path"]:
            return found[0]
        target = (page.parent / found["path"]).resolve()
        if not target.exists():
            return found[0]  # for the build to report
        if (place := _place(target)) is None:
            return found["text"]
        link = posixpath.relpath(place, posixpath.dirname(name) or ".")
        if found["picture"]:
            return f"[![{found['text']}]({link})]({link})"  # so that a reader on a phone can enlarge it
        return f"[{found['text']}]({link}{found['anchor'] or ''})"

    return _CODE_OR_LINK.sub(rewrite, text)


def _place(path: Path) -> str | None:
    """Return where the site shows a file or folder of the repository, if it does."""
    if path.is_relative_to(DOCS):
        return path.relative_to(DOCS).as_posix()
    if path.is_relative_to(EXAMPLES) and path not in _OUTSIDE:
        example, *inner = path.relative_to(EXAMPLES).parts
        return f"examples/{Path(example).stem}.md" + (f"#{'/'.join(inner)}" if inner and path.is_file() else "")
    return _OUTSIDE.get(path)


def _files(example: Path) -> list[Path]:
    """Return the files that an example consists of, without what running it has left behind."""
    found = sorted(example.rglob("*")) if example.is_dir() else [example]
    own = [path for path in found if not any(part[0] == "." for part in path.relative_to(EXAMPLES).parts[:-1])]
    return [path for path in own if (path.suffix or path.name) in _LANGUAGES and path.stat().st_size]


def _example_page(example: Path, files: list[Path]) -> str:
    parts = [f"# {example.name}", f"This is `examples/{example.name}` in the repository."]
    for path in files:
        if path != example:
            inner = path.relative_to(example).as_posix()
            parts.append(f'## `{inner}` {{ id="{inner}" }}')
        language = _LANGUAGES[path.suffix or path.name]
        parts.append(f"````{{ .{language} .example }}\n{path.read_text(encoding='utf-8')}````")
    return "\n\n".join(parts) + "\n"
