"""Finds dead links in the built site, including those from docstrings, which Zensical doesn't check."""

from __future__ import annotations

from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit


class _Page(HTMLParser):
    def __init__(self, path: Path) -> None:
        super().__init__()
        self.ids: set[str] = set()
        self.links: set[str] = set()
        self.feed(path.read_text(encoding="utf-8"))

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:  # noqa: ARG002  (the parser's)
        self.ids.update(value for name, value in attrs if name == "id" and value)
        self.links.update(value for name, value in attrs if name in ("href", "src") and value)


def dead_links(site: Path) -> list[str]:
    """Return one `page: link` for each linked file or anchor that the site lacks. Other hosts aren't asked."""
    pages = {path.resolve(): _Page(path) for path in site.rglob("*.html") if path.name != "404.html"}
    dead: dict[str, str] = {}
    for path, page in pages.items():
        for link in page.links:
            url = urlsplit(link)
            if url.scheme or url.netloc:
                continue
            target = (path.parent / unquote(url.path)).resolve() if url.path else path
            if target.is_dir():
                target /= "index.html"
            lacks_anchor = url.fragment and target in pages and unquote(url.fragment) not in pages[target].ids
            if not target.is_file() or lacks_anchor:
                dead[f"{target}#{url.fragment}"] = f"{path.relative_to(site.resolve())}: {link}"
    return sorted(dead.values())
