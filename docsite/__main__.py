"""Writes the generated pages, builds the site in build/site, and fails on a warning or a dead link."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

from docsite import ROOT, commands, fields, options, pages, variables
from docsite.links import dead_links

BUILD = ROOT / "build"


def main() -> None:
    for generator in (commands, fields, options, variables):
        page = generator.page()
        # An unchanged page is left alone, because tests may be reading it.
        if not generator.PAGE.exists() or generator.PAGE.read_text(encoding="utf-8") != page:
            generator.PAGE.write_text(page, encoding="utf-8")
    pages.collect(BUILD / "site-pages")
    # Zensical wants its folders below its configuration, and mkdocstrings finds ruff on PATH to wrap signatures.
    config = shutil.copy(ROOT / "docsite" / "zensical.toml", BUILD)
    path = os.pathsep.join([str(Path(sys.executable).parent), os.environ.get("PATH", "")])
    built = subprocess.run(
        [sys.executable, "-m", "zensical", "build", "--strict", "--clean", "--config-file", config],
        env={**os.environ, "PATH": path},
        check=False,
    )
    if built.returncode:
        sys.exit("The site has warnings. The pages that they name are copies, in build/site-pages.")
    if dead := dead_links(BUILD / "site"):
        sys.exit("\n".join(["The site has dead links:", *dead]))
    reference = (BUILD / "site" / "reference").rglob("*.html")
    if shown := [str(page) for page in reference if re.search(rb"\binternal_\w", page.read_bytes())]:
        sys.exit("\n".join(["The reference shows internal members:", *shown]))
    print("The site is in build/site. To read and search it: python3 -m http.server -b 127.0.0.1 -d build/site")


if __name__ == "__main__":
    main()
