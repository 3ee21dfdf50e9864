"""Imports an app from `MODULE:OBJECT`, and works out that address for a running app.

A child process is a fresh interpreter that imports the app instead of inheriting it, so it cannot share a lock,
connection or thread with its parent by accident. The exception is `--preload`: see `worker/lifecycle/preload.py`.
"""

from __future__ import annotations

import importlib
import os
import pkgutil
import sys
import traceback
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import reduce
from importlib.machinery import PathFinder
from pathlib import Path
from types import ModuleType
from typing import TYPE_CHECKING, Final
from weakref import WeakKeyDictionary

from echomq.app.app import App
from echomq.app.default_names import MODULE, check_module, script_module
from echomq.app.did_you_mean import nearest
from echomq.app.redirects import Redirect
from echomq.helpers.loaded_modules import globals_of
from echomq.identity.errors import InvalidInputError

if TYPE_CHECKING:
    from echomq.wire import Wire

_PACKAGE: Final = str(Path(__file__).parents[1]) + os.sep

TARGETS: Final = WeakKeyDictionary[App, str]()
"""For some apps, the `MODULE:OBJECT` by which a child process must import them.

An app is listed if importing it by that name also sets up a framework, as `echomq.django:mq` does.
"""


@dataclass(frozen=True, slots=True)
class Address:
    """Tells another process how to load an app: `Address("tasks:mq")`. It is pickled, so it holds only plain values.

    Attributes:
        target: The app as `MODULE:OBJECT`, as on the command line.
        imports: Modules to import besides the app's own `imports`.
        modules: More modules that define the app's jobs. One that cannot be imported is skipped.
        server: A URL and a wire version that override the app's own.
        prepare: A module-level function, or a `partial` of one, to call after the import, e.g. to set up logging.
    """

    target: str
    """`MODULE:OBJECT`, as on the command line."""
    modules: tuple[str, ...] = ()
    """Other modules that define the app's jobs."""
    server: tuple[str | None, Wire | None] | None = field(default=None, repr=False)
    """The URL and wire version that override the app's own."""
    prepare: Callable[[], object] | None = None
    """Called after the import, for example to set up logging. A module-level function, or a `partial` of one."""
    test_prefix: str = ""
    """The prefix that a test adds to queue names."""
    under_test: bool = False
    """Whether `server` is that of `mq.testing()`."""
    imports: tuple[str, ...] = ()
    """Modules to import besides the app's own `imports`. Unlike with `modules`, a failed import is an error."""

    def load(self) -> App:
        """Import and configure the app. Raises `InvalidInputError` if it cannot be found."""
        mq = load_app(self.target)
        mq.imports = (*mq.imports, *map(check_module, self.imports))
        load_imports(mq)
        for module in self.modules:
            # If the import fails and one of its jobs is needed, that job is reported as unknown.
            with suppress(ImportError):
                importlib.import_module(module)
        if self.prepare is not None:
            self.prepare()
        Redirect(self.server, self.test_prefix, self.under_test).apply(mq)
        return mq


def address_of(mq: App) -> Address | None:
    """Return the address of `mq`, or None if it is not a global of an importable module."""
    names = dict.fromkeys(job.function.__module__ for job in mq.jobs.values())
    job_modules = [module for name in names if (module := sys.modules.get(name)) is not None]
    targets = (
        f"{name}:{path}"
        for module in (*job_modules, *_all_modules())
        for path in _names(module, mq)
        if (name := _importable(module)) is not None
    )
    if (target := TARGETS.get(mq) or next(targets, None)) is None:
        return None
    others = (other for module in job_modules if (other := _importable(module)) is not None)
    return Address(
        target,
        tuple(other for other in dict.fromkeys(others) if other != target.partition(":")[0]),
        mq.server_override,
        test_prefix=mq.backend.test_prefix,
        under_test=mq.backend.test is not None,
    )


def last_folders(address: Address, folder: Path | None) -> list[Path]:
    """Return the folders that belong at the end of `sys.path` in a child that loads `address`.

    If this process has loaded the app, they include `folder`, the working directory. The child's `load_app` would
    otherwise put it first, where its files would replace the app's modules.
    """
    if folder is None:
        return []
    name, main = address.target.partition(":")[0], sys.modules.get("__main__")
    if (script := script_module(main)) is None or script not in (name, *address.modules):
        return [folder] if name in sys.modules else []
    root = Path(getattr(main, "__file__", "")).resolve()
    for _ in script.split("."):
        root = root.parent
    if root == folder and PathFinder.find_spec(script.partition(".")[0]):
        return []  # `python app/app.py` needs the working directory first, or the script would hide its own package
    return [root, folder]  # `root` is the folder that the script's name is relative to


def _all_modules() -> list[ModuleType]:
    return list(sys.modules.values())  # a copy, because another thread may import during the search


def _names(module: ModuleType, mq: App) -> list[str]:
    return [name for name, value in globals_of(module).items() if value is mq and name.isidentifier()]


def _importable(module: ModuleType) -> str | None:
    """Return the name to import a module by, or None if it was created dynamically."""
    with suppress(Exception):  # a stub may lack these attributes, or raise anything
        is_script = module.__name__ in ("__main__", "__mp_main__")
        name = script_module(module) if is_script else module.__spec__ and module.__name__
        if name and MODULE.fullmatch(name):
            return name
    return None


def load_app(target: str) -> App:
    """Import the app that `target` names. The current directory is searched first, or last if the app is loaded."""
    if "://" in target:
        raise InvalidInputError(
            f"the app must be MODULE:OBJECT, such as tasks:mq, not the URL {target!r}: pass the server with --url"
        )
    name, colon, path = target.partition(":")
    if "/" in name or name.endswith(".py"):
        dotted = name.removesuffix(".py").removeprefix("./").strip("/").replace("/", ".")
        raise InvalidInputError(f"{name!r} is a file path; use the module name, as in {dotted}:{path or 'mq'}")
    if not name or not MODULE.fullmatch(name) or (colon and not path):
        raise InvalidInputError(f"the app must be MODULE:OBJECT, such as tasks:mq, not {target!r}")
    if (cwd := str(Path.cwd())) not in sys.path:
        sys.path.insert(len(sys.path) if name in sys.modules else 0, cwd)
    module = _module(name)
    if not colon:
        raise InvalidInputError(f"{target!r} names a module but not the app in it; {_suggestion(module)}")
    try:
        found: object = reduce(getattr, path.split("."), module)
    except Exception as error:  # noqa: BLE001  (a module may load its names on first use)
        if isinstance(error, AttributeError) and error.name in path.split("."):
            raise InvalidInputError(f"module {name!r} has no attribute {path!r}; {_suggestion(module, path)}") from None
        raise InvalidInputError(_import_error_text(name, error)) from None
    if not isinstance(found, App):
        kind = type(found).__name__
        raise InvalidInputError(f"{target} must be an EchoMQ instance, not {kind}; {_suggestion(module, path)}")
    return found


def load_imports(mq: App) -> None:
    """Import the modules that define further jobs of the app. Raises `InvalidInputError` if one cannot be imported."""
    for name in mq.imports:
        _module(name)


def _suggestion(module: ModuleType, wrong: str = "") -> str:
    apps = [name for name, value in vars(module).items() if isinstance(value, App)]
    if not apps:
        return f"no EchoMQ instance is defined in {module.__name__!r}: create one with mq = EchoMQ()"
    names = nearest(wrong, apps).replace("'", "")
    return "use " + " or ".join(f"{module.__name__}:{name}" for name in names.split(", "))


def _module(name: str) -> ModuleType:
    try:
        return importlib.import_module(name)
    except ModuleNotFoundError as error:
        if error.name is None or not (name == error.name or name.startswith(error.name + ".")):
            raise InvalidInputError(_import_error_text(name, error)) from None
        cwd = str(Path.cwd())
        near = nearest(error.name, _modules_beside(error.name, cwd))
        message = f"no module named {error.name!r} in {cwd}; nearest: {near}"
        if "." not in error.name:  # otherwise its package was found, so the search path is not the problem
            message += ". If it is in another folder, such as src/, install your project or set PYTHONPATH"
        raise InvalidInputError(message) from None
    except (Exception, SystemExit) as error:  # noqa: BLE001  (the user's module may raise anything)
        raise InvalidInputError(_import_error_text(name, error)) from None


def _modules_beside(name: str, cwd: str) -> list[str]:
    """List the siblings of a missing module."""
    parent, _, _ = name.rpartition(".")
    places = [cwd]
    prefix = ""
    if parent:
        package = sys.modules.get(parent)
        if package is not None:
            places, prefix = list(getattr(package, "__path__", [])), parent + "."
        elif (folder := Path(cwd, *parent.split("."))).is_dir():
            places, prefix = [str(folder)], parent + "."
    # A folder without an __init__.py is a package, too.
    bare = {file.parent.name for place in places for file in Path(place).glob("*/*.py")}
    return [prefix + name for name in {name.name for name in pkgutil.iter_modules(places)} | bare]


def _import_error_text(name: str, error: BaseException) -> str:
    """Describe why an existing module failed to import, and at which line of the user's code."""
    frames = [frame for frame in traceback.extract_tb(error.__traceback__) if "importlib" not in frame.filename]
    # Point at the user's call, not at the line in EchoMQ that rejected it.
    user_frames = [frame for frame in frames if not frame.filename.startswith(_PACKAGE)]
    where = f" ({user_frames[-1].filename}, line {user_frames[-1].lineno})" if user_frames else ""
    problem = (
        f"it called sys.exit({error.code!r})" if isinstance(error, SystemExit) else f"{type(error).__name__}: {error}"
    )
    is_django = type(error).__name__ == "AppRegistryNotReady"
    hint = "; call django.setup() before the first import of a model" if is_django else ""
    return f"could not import module {name!r}: {problem}{where}{hint}"
