"""`echomq.django`, in the project of `django_project`. It runs in processes of its own, as Django is set up for good.

The project's `cases` are Django tests, many to a process.
"""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from echomq import EchoMQ
from echomq.wire import connect
from support.deaths import kill
from support.manual import section
from support.postgres import Database
from support.requirements import require_linux
from support.servers import Server, wait_until
from support.subprocesses import SOURCE, Process, python

PROJECT = Path(__file__).with_name("django_project")
MANAGE = str(PROJECT / "manage.py")
WITH_OUTBOX = 'TASKS["default"]["OPTIONS"]["outbox"] = True'
TWO_DATABASES = """
DATABASES["other"] = DATABASES["default"] | {"NAME": DATABASES["default"]["NAME"] + "_other"}
TASKS["default"]["OPTIONS"]["outbox"] = True
"""


@pytest.fixture(autouse=True)
def project(server: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("DJANGO_SETTINGS_MODULE", raising=False)
    monkeypatch.setenv("SERVER", server.url)
    monkeypatch.setenv("DATABASE", json.dumps({"ENGINE": "django.db.backends.sqlite3", "NAME": "real.sqlite3"}))


@pytest.fixture
def mq(server: Server) -> Iterator[EchoMQ]:
    """A sender that is no part of the project."""
    mq = EchoMQ(server.url)
    yield mq
    mq.close()


def manage(*words: str, **environment: str) -> subprocess.CompletedProcess[str]:
    return python(MANAGE, *words, **environment)


def in_project(*words: str, **environment: str) -> subprocess.CompletedProcess[str]:
    path = os.pathsep.join([SOURCE, str(PROJECT)])
    return python(*words, **{"PYTHONPATH": path, "DJANGO_SETTINGS_MODULE": "settings", **environment})


def passes(*cases: str, inherited: int = 0, **environment: str) -> None:
    environment["PYTHONPATH"] = os.pathsep.join([SOURCE, str(Path(__file__).parents[1])])  # for `support`
    done = manage("test", *(f"cases.{each}" for each in cases), "--noinput", "--buffer", **environment)
    assert done.returncode == 0, done.stderr
    written = sum((PROJECT / "cases" / f"{each}.py").read_text().count("def test_") for each in cases)
    assert f"Ran {written + inherited} tests" in done.stderr


def test_django_test_cases_pass_without_touching_the_real_database(tmp_path: Path) -> None:
    passes("admin", "backend", "checks", "draining", "receivers", "schedules")
    assert list(tmp_path.glob("real.*")) == []


@pytest.mark.slow
def test_atomic_block_test_cases_pass() -> None:
    passes("atomic", inherited=4)


@pytest.mark.slow
def test_transaction_test_cases_pass_on_postgres(postgres: Database) -> None:
    passes("atomic", inherited=4, DATABASE=json.dumps(postgres.django))
    passes("databases", DATABASE=json.dumps(postgres.django), MORE_SETTINGS=TWO_DATABASES)


@pytest.mark.parametrize("more", ["", pytest.param(WITH_OUTBOX, marks=pytest.mark.slow)], ids=["memory", "outbox"])
def test_every_send_follows_its_transaction(more: str) -> None:
    passes("commits", inherited=6, MORE_SETTINGS=more)


ORDERS = """
import sys
from django.db import transaction
from echomq.django import mq

for queue in sys.argv[1:]:
    committed = []
    try:
        with transaction.atomic():
            transaction.on_commit(lambda: committed.append(True))
            job = mq.remote("ship", queue=queue).enqueue()
        print(job.state())
    except Exception as error:
        print(type(error).__name__, "after the commit" if committed else "in the block")
        print(error, file=sys.stderr)
"""


@pytest.mark.slow
def test_transaction_checks_its_own_primary_of_a_cluster_with_the_manuals_permissions(start_cluster) -> None:
    cluster = start_cluster()
    rule = re.search(r"^ACL SETUSER name (~emq.*)$", section("servers.md#permissions"), re.MULTILINE)[1]
    for node in cluster.nodes:
        node.execute("ACL", "SETUSER", "name", "on", ">secret", *rule.split())
    connect(cluster.url).close()  # a full primary could not store the fence
    _, full, read_only = nodes = cluster.primaries
    full.execute("CONFIG", "SET", "maxmemory", 1)
    read_only.execute("CONFIG", "SET", "min-replicas-to-write", 1)
    done = in_project(
        "-c",
        ORDERS,
        *(cluster.queue_on(node) for node in nodes),
        SERVER=cluster.url.replace("//", "//name:secret@"),
        MORE_SETTINGS="TASKS['default']['OPTIONS']['patience'] = 0",
    )
    full.execute("CONFIG", "SET", "maxmemory", 0)
    read_only.execute("CONFIG", "SET", "min-replicas-to-write", 0)
    lines = ["pending", "ServerFullError in the block", "ServerError in the block"]
    assert done.stdout.splitlines() == lines, done.stderr


def test_task_waits_for_the_atomic_blocks_of_all_databases() -> None:
    passes("databases", MORE_SETTINGS=TWO_DATABASES)


def test_drain_leaves_no_connection_that_blocks_dropping_the_test_database(postgres: Database) -> None:
    passes("draining", DATABASE=json.dumps(postgres.django | {"CONN_MAX_AGE": None, "CONN_HEALTH_CHECKS": True}))


@pytest.mark.parametrize(
    "keeping",
    [
        {},
        {"CONN_MAX_AGE": None, "CONN_HEALTH_CHECKS": True},
        {"OPTIONS": {"pool": {"min_size": 1, "max_size": 1}}, "CONN_HEALTH_CHECKS": True},
    ],
    ids=["closed", "kept", "pooled"],
)
def test_jobs_work_again_after_a_restart_of_the_database(
    keeping: dict[str, object],
    postgres: Database,
    mq: EchoMQ,
    server: Server,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("DATABASE", json.dumps(postgres.django | keeping))
    jobs = [mq.remote(f"shop.tasks.{name}") for name in ("query", "aquery", "query_apart")] * 2
    worker = Process(tmp_path, "", server, "", "-c", "1", command=(MANAGE, "echomq_worker"))
    try:
        before = {job.enqueue().get(40) for job in jobs}
        postgres.postgres.restart()
        assert before.isdisjoint(job.enqueue().get(40) for job in jobs)
        worker.signal(signal.SIGTERM)
        assert worker.wait() == 0
    finally:
        worker.close()
        print(worker.log)


@pytest.mark.parametrize("keeping", [{"CONN_MAX_AGE": None}, {"OPTIONS": {"pool": True}}], ids=["kept", "pooled"])
def test_preloaded_processes_share_no_database_connection_after_a_query_at_import(
    keeping: dict[str, object],
    postgres: Database,
    mq: EchoMQ,
    server: Server,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    require_linux("--preload")
    monkeypatch.setenv("DATABASE", json.dumps(postgres.django | keeping))
    tasks = """
import os, time
from shop.framework import task
from shop.tasks import _database_process

print(_database_process(), flush=True)

def meet(kind):
    open(f"{kind} {os.getpid()}", "w").close()
    while sum(name.startswith(kind) for name in os.listdir()) < 4:
        time.sleep(0.01)
    return os.getpid(), _database_process()

@task
def in_thread(): return meet("thread")

@task(process=True)
def in_process(): return meet("process")
"""
    flags = ("--processes=4", "--preload", "--concurrency=1", "--import=tasks")
    with closing(Process(tmp_path, tasks, server, "", *flags, command=(MANAGE, "echomq_worker"))) as worker:
        at_import, backends = int(worker.line()), {}
        for name in ("tasks.in_thread", "tasks.in_process"):
            backends |= dict(job.get(40) for job in [mq.remote(name).enqueue() for _ in range(4)])
        assert len({at_import, *backends.values()}) == 9
        wait_until(lambda: not postgres.sql("select 1 from pg_stat_activity where pid = %s", at_import))
        worker.signal(signal.SIGTERM)
        assert worker.wait() == 0
        assert worker.lines.empty(), "the project was imported again"
        assert "lack the threads" not in worker.log


def test_with_auto_concurrency_idle_threads_close_their_database_connections(
    postgres: Database, mq: EchoMQ, server: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("DATABASE", json.dumps(postgres.django | {"CONN_MAX_AGE": None}))
    # Without the collector, only closing ends a connection.
    tasks = "import gc\nfrom echomq.worker.concurrency import auto_slots\ngc.disable()\nauto_slots._TICK_S = 0.01"
    flags = ("--concurrency", "auto:20", "--import", "tasks")
    worker = Process(tmp_path, tasks, server, "", *flags, command=(MANAGE, "echomq_worker"))
    try:
        backend = mq.remote("shop.tasks.query").enqueue().get(40)
        wait_until(lambda: not postgres.sql("select 1 from pg_stat_activity where pid = %s", backend))
        assert mq.remote("shop.tasks.query").enqueue().get(40) != backend
        worker.wait_for_log("10 to 20 at once")
    finally:
        worker.close()
        print(worker.log)


@pytest.mark.slow
def test_plain_auto_means_auto_25_in_each_process_of_echomq_worker() -> None:
    done = manage("echomq_worker", "--burst", "--concurrency=auto", "--processes=2")
    assert [done.stderr.count(text) for text in ("auto means auto:25", "10 to 25 at once")] == [2, 2], done.stderr


@pytest.mark.slow
def test_auto_has_a_lower_maximum_only_if_it_is_plain_and_a_database_has_no_pool() -> None:
    program = """
import json, logging, os, sys
import django
from django.conf import settings
from echomq import EchoMQ, Worker

settings.configure(LOGGING_CONFIG=None)
logging.basicConfig(level="INFO", stream=sys.stdout)
mq = EchoMQ(os.environ["SERVER"])
mq.job(name="job")(lambda: None)
mq.on_startup(lambda: django.setup())
for settings.DATABASES, options in json.loads(sys.argv[1]):
    Worker(mq, burst=True, **{"concurrency": "auto", **options}).run()
"""
    plain = {"ENGINE": "django.db.backends.postgresql"}
    pooled = plain | {"OPTIONS": {"pool": True}}
    # The databases, the worker's options, the maximum that the log explains, and the maximum in force.
    rows = [
        ({"default": plain}, {}, "25", "25"),
        ({"default": pooled, "replica": plain}, {}, "25", "25"),
        ({"default": plain}, {"pool": 32}, "32", "32"),
        ({"default": plain}, {"concurrency": "auto:200"}, "", "200"),
        ({"default": pooled}, {}, "", "200"),
        ({}, {}, "", "200"),
        ({"default": {}}, {}, "", "200"),
        ({"default": {"ENGINE": "django.db.backends.dummy"}}, {}, "", "200"),
    ]
    done = python("-c", program, json.dumps([row[:2] for row in rows]))
    logged = re.findall(r"(?:auto means auto:(\d+).*?)?(\d+) at once", done.stdout, re.DOTALL)
    assert logged == [row[2:] for row in rows], done.stderr


@pytest.mark.slow
def test_echomq_worker_command_accepts_worker_and_django_flags(mq: EchoMQ) -> None:
    served = [mq.remote(name).enqueue() for name in ("shop.tasks.parent_process", "shop.elsewhere.imported")]
    other = mq.remote("shop.tasks.of_the_backport", queue="mail").enqueue()
    flags = ("--burst", "-q", "default=2", "--queue", "idle", "-c3", "--log-format=json", "--settings=settings")
    done = manage("echomq_worker", *flags, DJANGO_SETTINGS_MODULE="wrong")
    assert done.returncode == 0, done.stderr
    assert [job.state() for job in (*served, other)] == ["completed", "completed", "pending"]
    assert served[0].get() != os.getpid(), "it did not run in a job process"
    messages = [json.loads(line)["message"] for line in done.stderr.splitlines()]
    assert any(re.fullmatch(r"serving default, idle: \d+ job functions, 3 at once", each) for each in messages)
    assert [each for each in messages if each.startswith("Task id=")] == [], "the worker has a line for each job"


@pytest.mark.slow
def test_worker_says_to_list_the_module_of_an_unknown_task_in_the_backend_options(mq: EchoMQ) -> None:
    mq.remote("project.tasks.beside_settings").enqueue()
    done = manage("echomq_worker", "--burst")
    known = r"no worker knows the job project.tasks.beside_settings \(this worker has \d+ job names; .*"
    advice = "list the job's module under `imports` in the OPTIONS of the TASKS setting"
    assert re.search(known + advice, done.stderr), done.stderr


@pytest.mark.slow
def test_lines_of_a_task_name_it_and_are_not_duplicated_by_the_debug_setting(mq: EchoMQ) -> None:
    job = mq.remote("shop.tasks.warns").enqueue()
    done = manage("echomq_worker", "--burst", DEBUG="1")
    assert [done.stderr.count(f"a warning of {who}") for who in ("django.request", "shop")] == [1, 1], done.stderr
    assert f"a warning of shop [{job.id} shop.tasks.warns]" in done.stderr


@pytest.mark.slow
def test_a_startup_hook_may_set_up_logging(mq: EchoMQ, tmp_path: Path) -> None:
    hooks = (
        "import logging\nfrom echomq.django import mq\nmq.on_startup(lambda: logging.basicConfig(filename='own.log'))"
    )
    (tmp_path / "hooks.py").write_text(hooks)
    mq.remote("shop.tasks.warns").enqueue()
    done = manage("echomq_worker", "--burst", "--import=hooks")
    logs = (done.stderr, (tmp_path / "own.log").read_text())
    assert [each.count("a warning of shop") for each in logs] == [0, 1], done.stderr


@pytest.mark.slow
def test_programmatic_worker_sets_up_django_in_its_job_processes(mq: EchoMQ) -> None:
    job = mq.remote("shop.tasks.parent_process").enqueue()
    done = in_project("-c", "from echomq import Worker; from echomq.django import mq; Worker(mq, burst=True).run()")
    assert job.state() == "completed", done.stderr


@pytest.mark.slow
def test_cli_accepts_the_django_app_and_exits_2_without_settings(mq: EchoMQ) -> None:
    send = ("-m", "echomq", "send", "echomq.django:mq", "shop.tasks.echo", "1")
    done = in_project(*send)
    assert [each.pending for each in mq.inspect.queues() if each.name == "default"] == [1], done.stderr
    done = python(*send)
    assert done.returncode == 2
    assert re.fullmatch(r"echomq: .*DJANGO_SETTINGS_MODULE.*\n", done.stderr)


@pytest.mark.slow
def test_invalid_tasks_settings_raise_improperly_configured() -> None:
    program = """
import importlib, json, sys
from django.conf import settings
settings.configure()
for tasks in json.loads(sys.argv[1]):
    settings.TASKS = tasks
    try:
        importlib.import_module("echomq.django._app")
    except Exception as error:
        print(type(error).__name__, error)
"""
    ours = {"BACKEND": "echomq.django.Backend"}
    wrong = {
        "unknown option 'URL'; nearest: 'url'": {"default": ours | {"OPTIONS": {"URL": "valkey://localhost"}}},
        "True or False, not 'no'": {"default": ours | {"OPTIONS": {"enqueue_on_commit": "no"}}},
        "TASKS['jobs']: max_attempts": {"jobs": ours | {"OPTIONS": {"max_attempts": 0}}},
        "remove one of them": {"default": ours | {"OPTIONS": {"enqueue_on_commit": False, "outbox": True}}},
        "write ['mail']": {"default": ours | {"QUEUES": "mail"}},
        "'default' and 'second'": {"default": ours, "second": ours},
    }
    done = python("-c", program, json.dumps([*wrong.values()]))
    for text, line in zip(wrong, done.stdout.splitlines(), strict=True):
        assert line.startswith("ImproperlyConfigured TASKS")
        assert text in line


@pytest.mark.slow
def test_max_attempts_codec_and_prefix_settings_apply_to_tasks() -> None:
    settings = """
class Reversed:
    name = "reversed"
    encode = decode = staticmethod(lambda data: data[::-1])
TASKS["default"]["OPTIONS"] |= dict(max_attempts=2, codec=Reversed(), prefix="shop")
"""
    program = """
import sys
from echomq.django import mq
from shop import tasks
result = tasks.echo.using(queue_name="mail").enqueue("secret")
found = tasks.echo.get_result(result.id)
attempts = mq.jobs["shop.tasks.fails"].defaults.max_attempts
print(found.args, found.task.queue_name, attempts, "echomq.runtime" in sys.modules)

from django.tasks import task
@task(backoff=[1, 2, 3])
def listed(): ...
print(mq.jobs[listed.module_path].defaults.max_attempts)
"""
    done = in_project("-c", program, MORE_SETTINGS=settings)
    assert done.stdout == "['secret'] mail 2 False\n4\n", done.stderr


@pytest.mark.slow
def test_child_processes_know_the_same_tasks_and_have_the_script_prefix(mq: EchoMQ, tmp_path: Path) -> None:
    (tmp_path / "views.py").write_text(
        "from echomq import current_job\nfrom shop.framework import task\nfrom urls import urlpatterns\n"
        "@task(process=True)\ndef view(a, b): return current_job().args, dict(current_job().kwargs)"
    )
    jobs = [mq.remote("views.view").enqueue(1, b=2)]
    jobs += [mq.remote(name).enqueue() for name in ("shop.mail.apart", "shop.tasks.link_apart")]
    settings = f"import sys; sys.path.append({str(tmp_path)!r}); ROOT_URLCONF, FORCE_SCRIPT_NAME = 'views', '/shop'"
    done = manage("echomq_worker", "--burst", "--max-jobs=99", "--pool=1", MORE_SETTINGS=settings)
    assert [job.info().result for job in jobs] == [[[1], {"b": 2}], "MainThread", "/shop/admin/"], done.stderr


@pytest.mark.slow
def test_task_finished_reports_time_limit_exceeded_as_timeout_error(mq: EchoMQ, tmp_path: Path) -> None:
    (tmp_path / "reports.py").write_text("""
from django_tasks.signals import task_finished
from echomq import TimeLimitExceeded
from shop.framework import task

def finished(task_result, **_):
    print(task_result.errors[0].exception_class_path)

task_finished.connect(finished)

@task(process=True, cleanup=600, timeout_error=TimeLimitExceeded)
def report():
    raise TimeLimitExceeded("too slow")
""")
    job = mq.remote("reports.report").enqueue()
    settings = f"import sys; sys.path.append({str(tmp_path)!r})"
    done = manage("echomq_worker", "--burst", "--import=reports", MORE_SETTINGS=settings)
    assert done.stdout.splitlines() == ["builtins.TimeoutError"], done.stderr
    assert job.info().error.startswith("TimeoutError: too slow")


@pytest.mark.slow
def test_a_worker_starts_without_a_tasks_module_and_finds_tasks_and_their_callbacks(mq: EchoMQ, tmp_path: Path) -> None:
    (tmp_path / "news").mkdir()
    (tmp_path / "news" / "mail.py").write_text(
        "from django_tasks import task\n@task\ndef gone(failure): open('died', 'w').write(failure['id'])"
    )
    job = mq.remote("news.mail.weekly").options(on_dead="news.mail.gone").enqueue()
    mq.run(kill(job.queue, job.id))
    settings = "INSTALLED_APPS[-1] = 'news'; del TASKS['default']['OPTIONS']['imports']"
    done = in_project("-m", "django", "echomq_worker", "--burst", MORE_SETTINGS=settings)
    assert "0 job functions" in done.stderr
    assert (tmp_path / "died").read_text() == job.id


@pytest.mark.slow
def test_system_checks_warn_of_unimportable_tasks_modules(tmp_path: Path) -> None:
    for path, text in {
        "chat/tasks.py": "from a_missing_queue import shared_task",
        "slack/tasks.py": "raise RuntimeError('set BROKER_URL')",
        "own/tasks/__init__.py": "from own.tasks.mail import *",
        "own/tasks/mail.py": "import a_missing_library\nfrom django_tasks import task",
    }.items():
        (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / path).write_text(text)
    settings = "INSTALLED_APPS += ['chat', 'slack']"
    done = in_project("-m", "django", "check", MORE_SETTINGS=settings)
    assert done.returncode == 0, done.stderr
    assert re.search(r"W002\) chat.tasks .* 'a_missing_queue'", done.stderr)
    assert re.search(r"W002\) slack.tasks .* set BROKER_URL", done.stderr)
    done = in_project("-m", "django", "check", MORE_SETTINGS="INSTALLED_APPS += ['own']")
    assert (done.returncode, done.stderr.splitlines()[-1][:19]) == (1, "ModuleNotFoundError")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("backend", "key"), [("echomq.django.Backend", "URL"), ("echomq.django.Backend", "URI"), ("backends.Own", "URL")]
)
def test_key_outside_options_stops_the_program(backend: str, key: str, tmp_path: Path) -> None:
    (tmp_path / "backends.py").write_text("from echomq.django import Backend\nclass Own(Backend): ...")
    settings = f"TASKS['default'] |= dict(BACKEND={backend!r}, {key}='valkey://localhost:1')"
    done = in_project("-m", "django", "check", MORE_SETTINGS=settings)
    assert done.returncode == 1
    assert re.search(f"ImproperlyConfigured: .*'{key}' has no effect outside \"OPTIONS\".*'url'", done.stderr)


@pytest.mark.slow
def test_own_app_that_imports_a_model_too_early_is_told_to_set_django_up(tmp_path: Path) -> None:
    (tmp_path / "own.py").write_text("from django.contrib.auth.models import User")
    assert "; call django.setup() before" in in_project("-m", "echomq", "worker", "own:mq").stderr


@pytest.mark.slow
def test_mask_is_imported_lazily_and_a_wrong_path_fails_the_system_check(tmp_path: Path) -> None:
    (tmp_path / "masks.py").write_text("from django.contrib.auth.models import User\ndef hide(name, value): ...")
    done = in_project("-m", "django", "check", MORE_SETTINGS="TASKS['default']['OPTIONS']['mask'] = 'masks.hid'")
    assert done.returncode == 1
    assert re.search(r"E002\) TASKS\['default'\]: the mask 'masks.hid' cannot be imported: .*\"hid\"", done.stderr)


@pytest.mark.slow
@pytest.mark.parametrize("first", ["", "import backends"], ids=["the app first", "the subclass first"])
def test_backend_subclass_keeps_its_queues_and_options_and_is_the_signal_sender(first: str, tmp_path: Path) -> None:
    (tmp_path / "backends.py").write_text("from echomq.django import Backend\nclass Audited(Backend): ...")
    settings = "TASKS['default']['BACKEND'] = 'backends.Audited'; TASKS['default']['OPTIONS']['audit_log'] = 'a.log'"
    settings += "; TASKS['default']['AUDITOR'] = 'Ada'"
    program = f"""
{first}
from echomq import Worker
from echomq.django import mq
from shop import tasks
from shop.framework import signals
signals.task_finished.connect(lambda sender, **_: print(sender.__name__), weak=False)
tasks.echo.using(queue_name="idle").enqueue(1)
Worker(mq, burst=True).run()
"""
    done = in_project("-c", program, MORE_SETTINGS=settings)
    assert done.stdout == "Audited\n", done.stderr


@pytest.mark.slow
def test_override_settings_switches_the_backend_without_the_backport_app() -> None:
    program = """
import django_tasks
from django.test import override_settings
from echomq.django import mq
django_tasks.task_backends["default"]
with override_settings(TASKS={"default": {"BACKEND": "django_tasks.backends.dummy.DummyBackend"}}):
    print(type(django_tasks.task_backends["default"]).__name__)
"""
    done = in_project(
        "-c", program, MORE_SETTINGS="INSTALLED_APPS.remove('shop'); del TASKS['default']['OPTIONS']['imports']"
    )
    assert done.stdout == "DummyBackend\n", done.stderr


@pytest.mark.slow
def test_eager_setting_runs_tasks_without_a_server() -> None:
    program = """
import copy
from django.conf import settings
from django.test import override_settings
from echomq import chain, previous
from echomq.testing import always_eager
from echomq.django import mq
from shop import tasks

class Names:
    def before(self, job):
        print(job.name, *job.args)

mq.middleware(Names())
mq.on_startup(lambda: print("started", mq.jobs["shop.tasks.echo"].enqueue("hook").get()))
mq.on_shutdown(lambda: print("stopped"))
first = tasks.echo.enqueue(1)
print(first.return_value, tasks.fails.enqueue().status)
echo = mq.jobs["shop.tasks.echo"]
print(chain(echo.s(4), echo.s(previous())).enqueue().get(), tasks.waits.enqueue().status)
always_eager._KEEP_MS = -1
tasks.echo.enqueue(2)
print(mq.handle(first.id).state())
off = copy.deepcopy(settings.TASKS)
off["default"]["OPTIONS"]["eager"] = False
with mq.testing(os.environ["SERVER"]), override_settings(TASKS=off):
    print(tasks.echo.enqueue(3).status, len(mq.enqueued()))
"""
    settings = "TASKS['default']['OPTIONS'] |= dict(eager=True, url='unix:///nowhere')"
    done = in_project("-c", f"import os\n{program}", MORE_SETTINGS=settings)
    assert done.stdout.splitlines() == [
        *("shop.tasks.echo hook", "started ['hook', None]", "shop.tasks.echo 1", "shop.tasks.fails"),
        *("[1, None] FAILED", "shop.tasks.echo 4", "shop.tasks.echo [4, None]", "shop.tasks.waits", "shop.tasks.waits"),
        *("[[4, None], None] SUCCESSFUL", "shop.tasks.echo 2", "absent", "READY 1", "stopped"),
    ], done.stderr
    assert "is dead: JSONDecodeError" in done.stderr
    assert '"eager": True' in manage("echomq_worker", MORE_SETTINGS=settings).stderr


def test_import_without_django_names_the_package_to_install() -> None:
    done = python("-c", "import sys; sys.modules['django'] = None; import echomq.django")
    assert "pip install 'django>=6.1.3'" in done.stderr


def test_backend_on_a_django_without_tasks_names_the_version_to_install() -> None:
    done = python("-c", "import sys; sys.modules['django.tasks'] = None; import echomq.django._framework")
    assert "pip install 'django>=6.1.3'" in done.stderr


@pytest.mark.slow
def test_tasks_run_without_the_backport() -> None:
    program = """
import sys
sys.modules["django_tasks"] = None
import django
from django.conf import settings
from django.tasks import task
backend = {"BACKEND": "echomq.django.Backend", "OPTIONS": {"eager": True, "enqueue_on_commit": False}}
settings.configure(INSTALLED_APPS=["echomq.django"], TASKS={"default": backend})
django.setup()

@task
def double(number):
    return 2 * number

print(double.enqueue(21).return_value)
"""
    done = python("-c", program)
    assert done.stdout == "42\n", done.stderr


def test_outbox_test_cases_pass_on_sqlite() -> None:
    passes("outbox", MORE_SETTINGS=WITH_OUTBOX)


def test_outbox_test_cases_pass_on_postgresql(postgres: Database) -> None:
    passes("outbox", MORE_SETTINGS=WITH_OUTBOX, DATABASE=json.dumps(postgres.django))


@pytest.mark.slow
def test_outbox_refuses_flush_in_a_transaction_and_unsupported_settings() -> None:
    program = """
from dataclasses import replace
from django.db import connection, transaction
from echomq.django import _outbox, mq, outbox

def refused(call):
    try:
        call()
    except Exception as error:
        print(error)

refused(transaction.atomic(outbox.flush))
connection.settings_dict["AUTOCOMMIT"] = False
refused(_outbox.turn_on)
connection.vendor = "mysql"
refused(_outbox.turn_on)
_outbox.OPTIONS = replace(_outbox.OPTIONS, outbox=False)
refused(lambda: outbox.add(connection, mq.remote("job").s()))
"""
    done = in_project("-c", program, MORE_SETTINGS=WITH_OUTBOX)
    wanted = ["may still be rolled back", "AUTOCOMMIT", "not with mysql", 'set "outbox": True']
    assert all(text in line for text, line in zip(wanted, done.stdout.splitlines(), strict=True)), done.stderr


@pytest.mark.slow
@pytest.mark.parametrize(("engine", "is_refused"), [("postgresql", True), ("sqlite3", False)])
def test_outbox_on_another_host_refuses_a_server_that_nobody_asked_for(engine: str, is_refused: bool) -> None:
    database = {"ENGINE": f"django.db.backends.{engine}", "NAME": "shop", "HOST": "127.0.0.2"}  # as another host
    settings = f'{WITH_OUTBOX}; del TASKS["default"]["OPTIONS"]["url"]'
    program = "from django import db, setup; setup(); from echomq.django import mq, outbox\n"
    program += "outbox.add(db.connection, mq.remote('job').s())"
    done = in_project("-c", program, MORE_SETTINGS=settings, DATABASE=json.dumps(database))
    assert ("is on 127.0.0.2" if is_refused else "no such table") in done.stderr


NINE_OCLOCK = """
import logging
from echomq.django import mq
logging.basicConfig()
schedule = mq.job(name="digest")(lambda: None).cron("0 9 1 1 *", name="digest")
print(schedule.register().next_run.hour)
schedule.cancel()
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("more", "hour", "warning"),
    [
        ("", 0, ""),
        ("USE_TZ = False", 0, ""),
        ("TASKS['default']['OPTIONS']['tz'] = None", 0, ""),
        ("TASKS['default']['OPTIONS']['tz'] = 'UTC'", 9, ""),
        ("TIME_ZONE = 'America/Chicago'", 15, ""),
        ("del TIME_ZONE", 9, ""),
        ("TIME_ZONE = None", 9, "this machine's local time"),
    ],
)
def test_app_uses_the_time_zone_that_the_project_has_set(more: str, hour: int, warning: str) -> None:
    done = in_project("-c", NINE_OCLOCK, MORE_SETTINGS=more, TZ="JST-9")
    assert done.stdout.split() == [str(hour)], done.stderr
    assert warning in done.stderr if warning else "time zone" not in done.stderr


@pytest.mark.parametrize(
    ("given", "hour"),
    [
        ("TIME_ZONE='Asia/Tokyo'", 0),
        ("TIME_ZONE='JST-9'", 9),
        ("default_settings=SimpleNamespace(**vars(global_settings) | {'TIME_ZONE': 'Asia/Tokyo'})", 0),
    ],
)
def test_configured_time_zone_is_used_if_it_is_an_iana_name(server: Server, given: str, hour: int) -> None:
    imports = "from types import SimpleNamespace; from django.conf import global_settings, settings"
    done = python("-c", f"{imports}; settings.configure({given}){NINE_OCLOCK}", ECHOMQ_URL=server.url)
    assert done.stdout.split() == [str(hour)], done.stderr
