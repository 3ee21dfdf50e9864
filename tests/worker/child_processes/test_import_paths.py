"""A child process imports the same standard library, EchoMQ and app as its parent, however they were installed.

In a checkout, EchoMQ's folder holds nothing else, so these tests put it into a `site-packages` of their own.
"""

import json
import os
import subprocess
import sys
import venv
from enum import Enum
from pathlib import Path

import msgspec
import pytest
import typing_extensions

import echomq
from echomq.worker.child_processes.import_paths import path_for_child
from echomq.worker.child_processes.release import Release
from support.machine_load import stretched
from support.requirements import require_linux
from support.subprocesses import PRELOAD

BACKPORT = "from collections import Sequence\n"
"""The line at which the `pathlib` 1.0.1 of the package index fails."""
WRONG_COPY = "raise SystemExit(f'imported {__file__}')\n"
OTHER_PACKAGES = [entry for entry in sys.path if entry.endswith("site-packages")]

APP = """
import json, os, sys
import config
from echomq import EchoMQ, Supervisor, Worker
from echomq.protocol.keys import keys

KIND = os.environ["KIND"]
mq = EchoMQ(default_queue=os.environ["QUEUE"])

def show():
    names = ("pathlib", "msgspec", "typing_extensions", "echomq", "config")
    files = {name: getattr(sys.modules.get(name), "__file__", None) for name in names} | {"app": __file__}
    files = {name: file and os.path.abspath(file) for name, file in files.items()}
    print(json.dumps({"pid": os.getpid(), "files": files, "path": list(map(str, sys.path))}), flush=True)

report = mq.job(name="report", process=KIND == "job process")(show)

def main():
    job = report.enqueue()
    if KIND == "isolated job":
        mq.connection().execute("HSET", keys(job.queue).job(job.id), "stalled", 2)
    show()
    if KIND == "supervised worker":
        Supervisor(os.environ.get("TARGET") or mq, processes=1, burst=True).run()
    else:
        Worker(mq, burst=True).run()

if __name__ == "__main__":
    main()
"""

each_child = pytest.mark.parametrize("kind", ["job process", "supervised worker", "isolated job"])
both_parents = pytest.mark.parametrize("kind", ["job process", "supervised worker"])


class Installation:
    """A virtual environment with EchoMQ in its `site-packages`, and projects beside it."""

    def __init__(self, folder, environment):
        self.folder, self.environment = folder, environment
        venv.create(folder / "venv", symlinks=True)
        self.packages = next(folder.glob("venv/lib/*/site-packages"))
        self.link(self.packages, echomq)
        (self.packages / "others.pth").write_text("\n".join(OTHER_PACKAGES))

    def link(self, folder, module):
        file = Path(module.__file__)
        source = file.parent if file.stem == "__init__" else file
        folder.mkdir(parents=True, exist_ok=True)
        (folder / source.name).symlink_to(source)
        return str(folder)

    def write(self, name, text=""):
        path = self.folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        return path

    def project(self, name, first_lines=""):
        self.write(f"{name}/config.py")
        return self.write(f"{name}/app.py", first_lines + APP)

    def run(self, *arguments, cwd, **environment):
        """Run Python, and return what it has printed, as JSON lines."""
        done = subprocess.run(
            [self.folder / "venv/bin/python", *arguments],
            cwd=self.folder / cwd,
            env=os.environ | self.environment | environment,
            capture_output=True,
            text=True,
            timeout=stretched(50),
            check=False,
        )
        assert done.returncode == 0, done.stderr
        return [json.loads(line) for line in done.stdout.splitlines()]

    def check(self, kind, *arguments, cwd, **environment):
        """Check that the child has imported the same files as the parent, and return the child's report."""
        parent, child = self.run(*arguments, cwd=cwd, KIND=kind, **environment)
        assert child["pid"] != parent["pid"]
        assert child["files"] == parent["files"]
        return child


@pytest.fixture
def installed(tmp_path, server, queue):
    return Installation(tmp_path.resolve(), {"ECHOMQ_URL": server.url, "QUEUE": queue, "PYTHONPATH": ""})


# The standard library, EchoMQ and its libraries


@pytest.mark.slow
@each_child
def test_child_starts_beside_an_old_backport(installed, kind):
    (installed.packages / "pathlib.py").write_text(BACKPORT)
    installed.check(kind, installed.project("shop"), cwd="shop")


@pytest.mark.slow
@both_parents
def test_child_finds_the_folders_that_a_launcher_has_added(installed, kind):
    """As pex does, the launcher adds a folder for each package, and hides the interpreter's own packages."""
    folders = [installed.link(installed.folder / each.__name__, each) for each in (echomq, msgspec, typing_extensions)]
    installed.write("msgspec/pathlib.py", BACKPORT)
    installed.write("msgspec/decimal.py", BACKPORT)
    (installed.packages / "typing_extensions.py").write_text(WRONG_COPY)
    launcher = f"""
import sys
if __name__ == "__main__":
    sys.path[:] = [entry for entry in sys.path if not entry.endswith("site-packages")] + {folders + OTHER_PACKAGES}
"""
    (installed.packages / "others.pth").unlink()
    installed.check(kind, installed.project("shop", launcher), cwd="shop")


@pytest.mark.slow
def test_child_ignores_another_msgspec_beside_echomq(installed):
    (installed.packages / "msgspec.py").write_text(WRONG_COPY)
    folder = installed.link(installed.folder / "newer", msgspec)
    installed.check("job process", installed.project("shop", f"import sys; sys.path.insert(1, {folder!r})"), cwd="shop")


@pytest.mark.slow
def test_child_ignores_another_typing_extensions_beside_msgspec(installed):
    installed.link(installed.packages, msgspec)
    (installed.packages / "typing_extensions.py").write_text(WRONG_COPY)
    folder = installed.link(installed.folder / "newer", typing_extensions)
    installed.check("job process", installed.project("shop", f"import sys; sys.path.insert(1, {folder!r})"), cwd="shop")


@pytest.mark.slow
@both_parents
def test_child_ignores_the_python_path_that_its_parent_has_ignored(installed, kind):
    for name in ("echomq", "msgspec", "typing_extensions", "config"):
        other = installed.write(f"other/{name}.py", WRONG_COPY).parent
    installed.check(kind, "-E", installed.project("shop"), cwd="shop", PYTHONPATH=str(other))


@pytest.mark.slow
def test_child_starts_after_an_optional_library_was_removed_from_the_disk(installed):
    (installed.packages / "others.pth").unlink()
    lines = f"""
import os, sys
if __name__ == "__main__":
    sys.path += {[installed.link(installed.folder / "optional", typing_extensions), *OTHER_PACKAGES]}
    import typing_extensions
    os.remove(typing_extensions.__file__)
"""
    parent, child = installed.run(installed.project("shop", lines), cwd="shop", KIND="job process")
    assert child["pid"] != parent["pid"]


# The entries of sys.path


class Folder(str, Enum):  # noqa: UP042  (unlike with `StrEnum`, `str()` gives the member's name)
    VENDOR = "/vendor"


def test_path_for_a_child_has_the_usable_entries_once(monkeypatch):
    monkeypatch.setattr(sys, "path", ["", "/größe", Path("/ignored"), None, Folder.VENDOR, "/listed"])
    path = path_for_child([Path("/listed"), Path("/ignored"), Path("/last"), Path("/last")], Release())
    assert list(map(os.fsdecode, path)) == ["", "/größe", "/vendor", "/listed", "/ignored", "/last"]


@pytest.mark.slow
@both_parents
def test_child_ignores_a_path_object_on_sys_path_as_its_parent_does(installed, kind):
    other = installed.write("other/config.py", WRONG_COPY).parent
    lines = f"import pathlib, sys; sys.path.insert(0, pathlib.Path({str(other)!r}))"
    installed.check(kind, installed.project("shop", lines), cwd="shop")


@pytest.mark.slow
def test_child_finds_a_script_that_is_named_after_a_path_object_on_sys_path(installed):
    lines = "import pathlib, sys; sys.path.append(pathlib.Path(__file__).parents[1])"
    installed.check("job process", installed.project("shop/scripts", lines), cwd="venv")


@pytest.mark.slow
def test_child_starts_in_folders_whose_names_are_not_utf_8(installed):
    require_linux("a file name that is not UTF-8")
    name = os.fsdecode(b"caf\xe9")
    installed.project(f"{name}/old")
    installed.check("job process", installed.project(f"{name}/new"), cwd=f"{name}/old")


# The working directory


@pytest.mark.slow
@each_child
def test_files_in_the_working_directory_do_not_replace_those_of_a_script(installed, kind):
    for name in ("app", "config", "echomq", "token", "select"):
        installed.write(f"old/{name}.py", WRONG_COPY)
    child = installed.check(kind, installed.project("new"), cwd="old")
    assert child["path"][-1] == str(installed.folder / "old")


@pytest.mark.slow
@both_parents
@pytest.mark.parametrize("start", ["import app; app.main()", "import app, os; os.chdir('../old'); app.main()"])
def test_files_in_the_working_directory_do_not_replace_those_of_an_imported_app(installed, kind, start):
    installed.project("old")
    installed.project("new")
    installed.check(kind, installed.write("new/run.py", start), cwd="new" if "chdir" in start else "old")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("script", "cwd", "environment"),
    [
        ("new", "old", {"TARGET": "app:mq"}),  # the script names its own app in a string
        ("shop/src", "shop", {}),  # the script is `src.app`
        ("site/app", "site", {}),  # the script is `app.app`, so it needs the working directory first
    ],
)
def test_supervised_worker_runs_the_script_of_its_supervisor(installed, script, cwd, environment):
    installed.write(f"{script}/__init__.py")
    installed.write(f"{cwd}/config.py" if cwd != "site" else "site/unused.py", WRONG_COPY)
    installed.check("supervised worker", installed.project(script), cwd=cwd, **environment)


@pytest.mark.slow
def test_script_of_an_installed_package_is_not_taken_from_the_working_directory(installed):
    for copy in ("old", "new"):
        installed.write(f"{copy}/shop/__init__.py")
        script = installed.project(f"{copy}/shop")
    installed.check("job process", script, cwd="old", PYTHONPATH=str(installed.folder / "new"))


@pytest.mark.slow
def test_job_that_a_script_defines_for_an_imported_app_runs_although_the_script_hides_its_package(installed):
    installed.write("site/app/__init__.py")
    installed.write("site/app/broker.py", "import os, echomq\nmq = echomq.EchoMQ(default_queue=os.environ['QUEUE'])")
    script = """
import json, broker, echomq
@broker.mq.job(process=True)
def greet(): print(json.dumps(__name__))
if __name__ == "__main__":
    greet.enqueue()
    echomq.Worker(broker.mq, burst=True).run()
"""
    assert installed.run(installed.write("site/app/app.py", script), cwd="site") == ["app.app"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "flags"), [("job process", []), ("thread", ["--processes", "2"]), ("job process", ["--max-jobs", "9"])]
)
def test_working_directory_comes_first_for_the_worker_command(installed, kind, flags):
    installed.project("shop")
    (installed.packages / "config.py").write_text(WRONG_COPY)
    installed.run("-c", "import app; app.report.enqueue()", cwd="shop", KIND=kind)
    (child,) = installed.run("-P", "-m", "echomq", "worker", "app:mq", "--burst", *flags, cwd="shop", KIND=kind)
    assert child["path"][0] == str(installed.folder / "shop")


@pytest.mark.slow
@pytest.mark.usefixtures("with_and_without_preload")
@pytest.mark.parametrize("flags", [[], ["--processes", "2"]])
def test_django_worker_and_its_children_use_the_project_of_manage_py(installed, queue, flags):
    settings = "SECRET_KEY = 'x'\nINSTALLED_APPS = ['echomq.django', 'shop']\nCOPY = {!r}\n"
    tasks = f"""
import json
from django.conf import settings
from echomq.django import mq

def show():
    import late
    print(json.dumps([settings.COPY, late.COPY]), flush=True)

jobs = [mq.job(name=str(process), queue={queue!r}, process=process)(show) for process in (False, True)]
"""
    for copy in ("old", "new"):
        installed.write(f"{copy}/settings.py", settings.format(copy))
        installed.write(f"{copy}/late.py", f"COPY = {copy!r}")
        installed.write(f"{copy}/shop/__init__.py")
        installed.write(f"{copy}/shop/tasks.py", tasks)
    manage = installed.write(
        "new/manage.py", "from django.core import management\nmanagement.execute_from_command_line()"
    )
    installed.environment["DJANGO_SETTINGS_MODULE"] = "settings"
    installed.run("-c", "from shop.tasks import jobs; [job.enqueue() for job in jobs]", cwd="new")
    flags = [*flags, "--preload"] if os.environ.get(PRELOAD) else flags
    assert installed.run(manage, "echomq_worker", "--burst", "-q", queue, *flags, cwd="old") == [["new", "new"]] * 2
