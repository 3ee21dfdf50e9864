"""Who takes part in a run: each library installed, with the Python, the server and the module that it needs."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

from contestant import Contestant
from environments import (
    BUILD,
    ROOT,
    MissingError,
    base_python,
    described,
    environment,
    module,
    of_commit,
    of_tree,
    redis_server,
    redis_version,
)
from rows import LIBRARIES


@dataclass
class Field:
    """The contestants by their keys, those of `LIBRARIES`; an earlier commit's are `KEY@COMMIT`.

    `build` describes their Python. What is `missing` has its reason.
    """

    redis: str
    build: str
    contestants: dict[str, Contestant] = field(default_factory=dict)
    missing: dict[str, str] = field(default_factory=dict)

    @property
    def version(self) -> str:
        """The server's."""
        return ".".join(map(str, redis_version(self.redis)))

    def add(self, key: str, python: Path, module: Path | None = None) -> None:
        adapter = LIBRARIES[key.partition("@")[0]].adapter
        log = BUILD / "logs" / f"{key}.log"
        log.parent.mkdir(parents=True, exist_ok=True)
        log.unlink(missing_ok=True)
        self.contestants[key] = Contestant(key, adapter, python, self.redis, log, module)


def gathered(keys: Sequence[str], alone: bool, against: str | None) -> Field:
    """These libraries: EchoMQ as this tree and perhaps a commit has it, and the others unless it is `alone`."""
    python = base_python()
    field = Field(redis_server(), described(python))
    ours = [key for key in keys if not LIBRARIES[key].packages]
    add_tree(field, python, ours, ROOT, "")
    if against:
        tree = of_commit(against)
        add_tree(field, python, ours, tree, f"@{tree.name}")
    for key in [] if alone else [key for key in keys if key not in ours]:
        try:
            field.add(key, environment(key, LIBRARIES[key].python or python, LIBRARIES[key].packages))
        except MissingError as error:
            field.missing[key] = str(error)
    return field


def add_tree(field: Field, base: str, keys: Sequence[str], tree: Path, mark: str) -> None:
    """Adds EchoMQ as a tree has it, its native module compiled anew."""
    for key in keys:
        beside = LIBRARIES[key].beside
        try:
            python = of_tree(f"{key if beside else 'echomq'}{mark}", base, tree, beside)
            field.add(key + mark, python, module(python, tree) if LIBRARIES[key].native else None)
        except MissingError as error:
            field.missing[key + mark] = str(error)
