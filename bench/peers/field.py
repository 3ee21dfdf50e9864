"""Who takes part in a run: each library installed, with the Python, the server and the module that it needs."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from contestant import Contestant
from environments import (
    BUILD,
    ROOT,
    MissingError,
    described,
    environment,
    module,
    of_commit,
    of_tree,
    pythons,
    redis_server,
    redis_version,
)
from rows import LIBRARIES

OLDEST = (3, 12)
"""Of the Pythons: blitzq and ardiq need it."""


@dataclass
class Field:
    """The contestants by their keys, those of `LIBRARIES`; an earlier commit's are `KEY@COMMIT`.

    `python` is the minor version for all that name no other, and `build` describes that Python. What is
    `missing` has its reason.
    """

    redis: str
    python: str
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
    redis, found = redis_server(), pythons()
    ours = [key for key in keys if not LIBRARIES[key].packages]
    python, interpreters, missing = on_newest(found, [] if alone else [key for key in keys if key not in ours])
    field = Field(redis, python, described(found[python]), missing=missing)
    add_tree(field, found, ours, ROOT, "")
    if against:
        tree = of_commit(against)
        add_tree(field, found, ours, tree, f"@{tree.name}")
    for key, interpreter in interpreters.items():
        field.add(key, interpreter)
    return field


def add_tree(field: Field, found: Mapping[str, str], keys: Sequence[str], tree: Path, mark: str) -> None:
    """Adds EchoMQ as a tree has it, its native module compiled anew."""
    for key in keys:
        version, beside = LIBRARIES[key].python or field.python, LIBRARIES[key].beside
        try:
            if version not in found:
                raise MissingError(f"there is no Python {version} here")
            python = of_tree(f"{version}/{key if beside else 'echomq'}{mark}", found[version], tree, beside)
            field.add(key + mark, python, module(python, tree) if LIBRARIES[key].native else None)
        except MissingError as error:
            field.missing[key + mark] = str(error)


def on_newest(found: Mapping[str, str], peers: Sequence[str]) -> tuple[str, dict[str, Path], dict[str, str]]:
    """The newest Python on which all of them install, else the one on which most do.

    With it come the interpreters of those that did, and the reasons of those that did not.
    """
    tries = []
    for version in (version for version in found if tuple(map(int, version.split("."))) >= OLDEST):
        interpreters, missing = dict[str, Path](), dict[str, str]()
        for key in peers:
            try:
                interpreters[key] = environment(f"{version}/{key}", found[version], LIBRARIES[key].packages)
            except MissingError as error:
                missing[key] = str(error)
        if not missing:
            return version, interpreters, missing
        tries.append((version, interpreters, missing))
    if not tries:
        raise MissingError("it needs Python 3.12 or newer with the modules venv and ensurepip")
    return min(tries, key=lambda tried: len(tried[2]))
