"""Virtual environments below build/bench: one for each library, for this tree, and for an earlier commit of it.

The server and the relay are there too.
"""

from __future__ import annotations

import os
import re
import shlex
import shutil
import subprocess
from collections.abc import Sequence
from functools import cache
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
BUILD = ROOT / "build" / "bench"
OLDEST_REDIS = (8, 6)
"""ChasquiMQ needs it, and all get the same server."""


class MissingError(Exception):
    """What can't be had, and why: the last lines of the program that could not get it."""


def run(*words: str | Path, cwd: Path = ROOT) -> str:
    try:
        done = subprocess.run(list(map(str, words)), cwd=cwd, capture_output=True, text=True, check=False)
    except FileNotFoundError:
        raise MissingError(f"there is no {words[0]}") from None
    if done.returncode:
        said = (done.stderr.strip() or done.stdout.strip()).splitlines()[-3:]
        raise MissingError("\n".join(said) or f"{words[0]} ended with exit code {done.returncode}")
    return done.stdout.strip()


def base_python() -> str:
    """The Python that all environments are made from."""
    return run("sh", ".ci/python")


def described(python: str) -> str:
    """A Python's version, and whether it was built with profile-guided optimisation."""
    probe = "import platform, sysconfig; print(platform.python_version(), sysconfig.get_config_var('CONFIG_ARGS'))"
    version, _, options = run(python, "-c", probe).partition(" ")
    return f"{version} ({'optimised' if '--enable-optimizations' in options else 'not optimised'})"


def environment(name: str, python: str, packages: Sequence[str], newer_than: Path | None = None) -> Path:
    """The interpreter of an environment with these packages, which is made unless it is there for this `python`.

    `newer_than` is a file whose change makes it anew.
    """
    folder = BUILD / name
    stamp = folder / "complete"
    made = stamp.exists() and stamp.read_text(encoding="utf-8") == python
    if made and not (newer_than and newer_than.stat().st_mtime > stamp.stat().st_mtime):
        return folder / "bin" / "python"
    print(f"{name}: installing {' '.join(packages)}", flush=True)
    run(python, "-m", "venv", "--clear", folder)
    run(folder / "bin" / "python", "-m", "pip", "install", "-q", "--disable-pip-version-check", *packages)
    stamp.write_text(python, encoding="utf-8")
    return folder / "bin" / "python"


def of_tree(name: str, python: str, tree: Path, beside: Sequence[str] = ()) -> Path:
    """The interpreter of an environment in which EchoMQ is the source of a tree."""
    return environment(name, python, ("--editable", str(tree), *beside), newer_than=tree / "pyproject.toml")


def of_commit(commit: str) -> Path:
    """The files of a commit, below build/bench."""
    full = run("git", "rev-parse", "--verify", f"{commit}^{{commit}}")
    tree = BUILD / "trees" / full[:8]
    if not tree.exists():
        part = tree.with_name(f"{tree.name}.part")
        shutil.rmtree(part, ignore_errors=True)  # of a run that was ended
        run("git", "clone", "--quiet", "--shared", "--no-checkout", ROOT, part)
        run("git", "checkout", "--quiet", full, cwd=part)
        part.rename(tree)
    return tree


def module(python: Path, tree: Path) -> Path:
    """EchoMQ's native module, compiled from a tree."""
    run("sh", tree / "native" / "build")
    return Path(run(python.with_name("echomq"), "module", "path"))


def versions(python: Path) -> dict[str, str]:
    """What an environment holds."""
    rows = run(python, "-m", "pip", "list", "--format=freeze", "--disable-pip-version-check").splitlines()
    return dict(row.split("==", 1) for row in rows if "==" in row)


@cache
def relay() -> Path:
    """The program of `relay.c`, compiled anew."""
    program, part = BUILD / "relay", BUILD / f"relay.{os.getpid()}"
    compiler = shlex.split(os.environ.get("CC") or "cc")
    if not shutil.which(compiler[0]):
        raise MissingError(f"the relay needs a C compiler, and there is no {compiler[0]}")
    BUILD.mkdir(parents=True, exist_ok=True)
    run(*compiler, "-O2", Path(__file__).with_name("relay.c"), "-o", part)
    return part.replace(program)  # in one step, because another run may be starting it


def redis_version(program: str) -> tuple[int, ...]:
    """Empty for a program that is no Redis."""
    found = re.match(r"Redis server v=(\d+)\.(\d+)\.(\d+)", run(program, "--version"))
    return tuple(map(int, found.groups())) if found else ()


def redis_server() -> str:
    """A Redis that is new enough: the one on PATH, or conda-forge's, installed below build/bench."""
    folder, oldest = BUILD / "redis", ".".join(map(str, OLDEST_REDIS))
    installed = str(folder / "bin" / "redis-server")
    for program in (shutil.which("redis-server"), shutil.which(installed)):
        if program and redis_version(program) >= OLDEST_REDIS:
            return program
    wanted = f"it needs Redis {oldest} or newer: put such a redis-server on PATH"
    if not shutil.which("micromamba"):
        raise MissingError(f"{wanted}, or micromamba, which then installs one")
    print("redis: installing redis-server", flush=True)
    try:
        run("micromamba", "create", "-qy", "--prefix", folder, "--channel", "conda-forge", f"redis-server>={oldest}")
    except MissingError as error:
        raise MissingError(f"{wanted}. micromamba could not install one:\n{error}") from None
    return installed
