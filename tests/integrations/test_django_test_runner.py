"""Apps under Django's test runner, in a small project whose real server is `server`.

These tests also fail if Django drops `_TestState.saved_data`, the private sign of a test run.
"""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory
from textwrap import dedent

import pytest

from echomq import EchoMQ
from support.embedded import alive
from support.servers import Server, wait_until
from support.subprocesses import python

PROJECT = {
    "manage.py": """
        import multiprocessing, os, sys
        from django.core.management import execute_from_command_line

        if __name__ == "__main__":
            multiprocessing.set_start_method(os.environ.get("START_METHOD"))
            execute_from_command_line(sys.argv)
    """,
    "settings.py": """
        import os

        SECRET_KEY, ROOT_URLCONF, STATIC_URL = "test", "shop.urls", "/static/"
        INSTALLED_APPS = ["shop"] if "OWN_APP" in os.environ else ["echomq.django", "shop"]
        DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "real.sqlite3"}}
        options = {"url": os.environ["SERVER"], "eager": "EAGER" in os.environ, "outbox": "OUTBOX" in os.environ}
        if "OWN_APP" not in os.environ:
            TASKS = {"default": {"BACKEND": "echomq.django.Backend", "OPTIONS": options}}
    """,
    "shop/__init__.py": "",
    "shop/models.py": "",
    "shop/apps.py": """
        import asyncio, os
        from django.apps import AppConfig
        from django.db.models.signals import post_migrate

        loop = asyncio.new_event_loop() if "CONNECT" in os.environ else None

        class Shop(AppConfig):
            name = "shop"

            def ready(self):
                if loop is not None:
                    from shop.jobs import mq, note
                    mq.connection()
                    loop.run_until_complete(mq.aconnection())
                    post_migrate.connect(lambda **_: note.enqueue("post_migrate"), sender=self, weak=False)
    """,
    "shop/jobs.py": """
        import json, os
        from pathlib import Path
        from echomq import EchoMQ

        if "OWN_APP" in os.environ:
            mq = EchoMQ(os.environ["SERVER"], prefix="shop")
        else:
            from echomq.django import mq

        @mq.job
        def note(text: str) -> str:
            return text

        @mq.job(process=True, queue="heavy")
        def pid() -> int:
            return os.getpid()

        def waiting(app=mq):
            return sorted(job.args[0] for job in app.inspect.jobs(note.queue))

        def record():
            servers = [int(file.read_text()) for file in Path(os.environ["TMPDIR"]).glob("*/server.pid")]
            with open("records", "a") as file:
                print(json.dumps({"queue": note.queue, "waiting": waiting(), "servers": servers}), file=file)
    """,
    "shop/urls.py": """
        from django.http import HttpResponse
        from django.urls import path
        from shop.jobs import note

        urlpatterns = [path("", lambda request: HttpResponse(note.enqueue("view").id))]
    """,
}
IMPORTS = """
import os, sys
from django.test import LiveServerTestCase, SimpleTestCase, TestCase, TransactionTestCase, override_settings
from echomq import EchoMQ, Worker
from echomq.errors import NotTestingError
from shop.jobs import mq, note, pid, record, waiting
"""
EVERY_SENDER = """
    from urllib.request import ProxyHandler, build_opener
    from shop.apps import loop

    note.enqueue("import")

    class First(TestCase):
        @classmethod
        def setUpTestData(cls):
            note.enqueue("setUpTestData")

        def test_sends(self):
            note.enqueue("blocking")
            loop.run_until_complete(note.aenqueue("async"))
            mq.enqueue_many([note.s("bulk")])

    class Last(LiveServerTestCase):
        def test_view(self):
            build_opener(ProxyHandler({})).open(self.live_server_url).close()
            record()
"""
SENT = ["async", "blocking", "bulk", "import", "post_migrate", "setUpTestData", "view"]


@pytest.fixture(autouse=True)
def project(server: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("ECHOMQ_TEST_URL", raising=False)
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "settings")
    monkeypatch.setenv("SERVER", server.url)
    Path("shop").mkdir()
    for name, text in PROJECT.items():
        Path(name).write_text(dedent(text))
    # The socket of a fork server goes into this folder, and below `tmp_path` its path could be too long.
    with TemporaryDirectory(prefix="emq-", dir="/tmp") as folder:
        Path("tmp").symlink_to(folder)
        yield


def run(*words: str, **environment: str) -> subprocess.CompletedProcess[str]:
    """Run Python in the project, and check that it succeeds and leaves no folder behind."""
    done = python(*words, TMPDIR=str(Path("tmp").resolve()), **environment)
    assert done.returncode == 0, done.stderr
    assert list(Path("tmp").iterdir()) == []
    return done


def passes(tests: str, *flags: str, **environment: str) -> None:
    Path("shop/tests.py").write_text(IMPORTS + dedent(tests))
    done = run("manage.py", "test", *flags, **environment)
    assert f"Ran {tests.count('def test_')} test" in done.stderr
    assert "Traceback" not in done.stderr
    assert "embedded server" not in done.stderr


def program(text: str, **environment: str) -> None:
    start = """
        import django
        django.setup()
        from django.test.utils import setup_test_environment, teardown_test_environment
    """
    run("-c", dedent(start) + IMPORTS + dedent(text), **environment)


def records() -> list[dict[str, list[object]]]:
    return [json.loads(line) for line in Path("records").read_text().splitlines()]


def queue_keys(server: Server) -> list[bytes]:
    with server.client() as client:
        return client.execute("KEYS", "emq:{*")


def real_jobs(server: Server) -> list[object]:
    with EchoMQ(server.url) as mq:
        return sorted(job.args[0] for job in mq.inspect.jobs("default"))


def test_tests_send_to_a_temporary_server_although_the_app_has_connected_at_startup(server: Server) -> None:
    passes(EVERY_SENDER, CONNECT="1", ECHOMQ_EMBEDDED="0", ECHOMQ_IDLE_SECONDS="3600")
    (record,) = records()
    assert (record["queue"], record["waiting"]) == ("default", SENT)
    assert queue_keys(server) == []
    (temporary,) = record["servers"]
    wait_until(lambda: not alive(temporary))


@pytest.mark.slow
def test_with_a_test_url_the_run_has_its_own_prefix_and_deletes_only_its_queues(server: Server) -> None:
    with EchoMQ(server.url) as mq:
        mq.remote("shop.jobs.note").enqueue("real")
    before = sorted(queue_keys(server))
    passes(EVERY_SENDER, CONNECT="1", ECHOMQ_TEST_URL=server.url)
    (record,) = records()
    assert record["queue"].startswith("test-")
    assert (record["waiting"], record["servers"]) == (SENT, [])
    assert sorted(queue_keys(server)) == before
    assert real_jobs(server) == ["real"]


@pytest.mark.slow
@pytest.mark.parametrize("has_url", [False, True], ids=["temporary", "unreachable-url"])
def test_run_that_sends_nothing_needs_no_server(has_url: bool, server: Server) -> None:
    tests = """
        class Quiet(TestCase):
            def test_nothing(self):
                assert os.listdir(os.environ["TMPDIR"]) == []
                assert mq.backend.test is not None
    """
    passes(tests, ECHOMQ_TEST_URL=f"unix://{Path('absent.sock').resolve()}" if has_url else "")


@pytest.mark.slow
def test_without_an_embedded_server_as_on_windows_only_a_send_fails_and_names_the_test_url() -> None:
    text = """
        from echomq._system import system
        system.HAS_UNIX_SOCKETS = False
        import django
        django.setup()
        from django.test.utils import setup_test_environment, teardown_test_environment
        from echomq.errors import EmbeddedServerError
        from shop.jobs import note

        setup_test_environment()
        try:
            note.enqueue("test")
        except EmbeddedServerError as error:
            print(error)
        teardown_test_environment()
    """
    assert "ECHOMQ_TEST_URL" in run("-c", dedent(text)).stdout


@pytest.mark.slow
@pytest.mark.parametrize(
    ("method", "has_url"), [("forkserver", False), ("fork", False), ("fork", True), ("spawn", True)]
)
def test_each_process_of_a_parallel_run_has_its_own_jobs(method: str, has_url: bool, server: Server) -> None:
    tests = """
        import time

        def meet(name):
            note.enqueue(name)
            open(name + ".sent", "w").close()
            while not (os.path.exists("one.sent") and os.path.exists("two.sent")):
                time.sleep(0.01)
            record()

        class One(TestCase):
            def test_sends(self):
                meet("one")

        class Two(TestCase):
            def test_sends(self):
                meet("two")
    """
    passes(tests, "--parallel=2", CONNECT="1", START_METHOD=method, ECHOMQ_TEST_URL=server.url if has_url else "")
    assert sorted(record["waiting"] for record in records()) == [["one"], ["two"]]
    assert queue_keys(server) == []


@pytest.mark.slow
def test_worker_in_a_test_runs_process_jobs_in_threads_which_have_the_test_database(server: Server) -> None:
    tests = """
        from django.core.management import call_command

        class Working(TransactionTestCase):
            def test_worker(self):
                job = pid.enqueue()
                Worker(mq, burst=True).run()
                assert job.get(0) == os.getpid()

            def test_command(self):
                job = pid.enqueue()
                call_command("echomq_worker", "--burst")
                assert job.get(0) == os.getpid()
    """
    passes(tests)
    assert queue_keys(server) == []


@pytest.mark.slow
def test_outbox_sends_a_tests_rows_to_the_temporary_server(server: Server) -> None:
    tests = """
        from django.db import connection, transaction
        from echomq.django import outbox

        class Committing(TransactionTestCase):
            def test_row(self):
                with transaction.atomic():
                    outbox.add(connection, note.s("row"))
                assert waiting() == ["row"]
    """
    passes(tests, OUTBOX="1")
    assert queue_keys(server) == []


@pytest.mark.slow
@pytest.mark.parametrize("has_url", [False, True], ids=["temporary", "url"])
def test_testing_and_eager_blocks_work_inside_the_run_and_return_to_it(has_url: bool, server: Server) -> None:
    tests = """
        import copy
        from django.conf import settings
        from echomq.django import drain

        heavy = note.options(queue="heavy")

        class Jobs(TestCase):
            @classmethod
            def setUpClass(cls):
                cls.enterClassContext(mq.testing())
                super().setUpClass()

            @classmethod
            def setUpTestData(cls):
                note.enqueue("class")

            def setUp(self):
                self.enterContext(mq.testing())

            def test_drain(self):
                jobs = [pid.enqueue(), heavy.enqueue("a"), heavy.options(priority=1).enqueue("b")]
                assert {job.queue for job in jobs} == {pid.queue}
                assert drain(raise_errors=True).completed == 3
                assert jobs[0].get(0) == os.getpid()

        class Plain(SimpleTestCase):
            def test_eager(self):
                note.enqueue("before")
                with mq.eager():
                    assert note.enqueue("block").get(0) == "block"
                tasks = copy.deepcopy(settings.TASKS)
                tasks["default"]["OPTIONS"]["eager"] = True
                with override_settings(TASKS=tasks):
                    assert note.enqueue("option").get(0) == "option"
                note.enqueue("after")
                assert waiting() == ["after", "before"]

            def test_helpers_need_a_testing_block(self):
                self.assertRaises(NotTestingError, drain)
    """
    passes(tests, ECHOMQ_TEST_URL=server.url if has_url else "")
    assert queue_keys(server) == []


@pytest.mark.slow
def test_project_with_the_eager_option_gets_the_temporary_server_when_a_test_turns_it_off(server: Server) -> None:
    tests = """
        from django.conf import settings

        class Eager(SimpleTestCase):
            def test_option(self):
                assert note.enqueue("eager").get(0) == "eager"
                entry = settings.TASKS["default"]
                with override_settings(TASKS={"default": entry | {"OPTIONS": entry["OPTIONS"] | {"eager": False}}}):
                    note.enqueue("waits")
                    assert waiting() == ["waits"]
                assert note.enqueue("eager").get(0) == "eager"
    """
    passes(tests, EAGER="1")
    assert queue_keys(server) == []


@pytest.mark.slow
def test_app_has_its_real_server_before_and_after_the_run_even_if_a_block_spans_either_end(server: Server) -> None:
    program("""
        from django.core import mail

        mail.outbox = []  # as the in-memory mail backend does
        note.enqueue("before")
        with mq.testing():
            note.enqueue("block")
            setup_test_environment()
            assert [job.args for job in mq.enqueued()] == [("block",)]
        with mq.eager():
            teardown_test_environment()
        note.enqueue("between")
        with mq.eager():
            setup_test_environment()
            assert note.enqueue("eager").get(0) == "eager"
        note.enqueue("test")
        teardown_test_environment()
        assert os.listdir(os.environ["TMPDIR"]) == []
        note.enqueue("after")
    """)
    assert real_jobs(server) == ["after", "before", "between"]


@pytest.mark.slow
def test_use_server_overrides_the_temporary_server_only_with_a_url(server: Server) -> None:
    program(
        """
        from echomq.errors import EchoMQError

        early, at_startup = EchoMQ(), mq.connection()
        early.use_server(os.environ["SERVER"])
        setup_test_environment()
        early.remote("shop.jobs.note").enqueue("early")
        mq.use_server(wire=4)
        SimpleTestCase().assertRaisesRegex(EchoMQError, "closed", at_startup.execute, "PING")
        note.enqueue("test")
        assert mq.backend.connections.wire == 4
        mq.use_server(os.environ["SERVER"])
        note.enqueue("late")
        """,
        ECHOMQ_TEST_URL=server.url,
    )
    assert real_jobs(server) == ["early", "late"]


@pytest.mark.slow
def test_forked_child_of_a_test_shares_its_server_and_leaves_it_at_exit(server: Server) -> None:
    program("""
        setup_test_environment()
        note.enqueue("parent")
        if (child := os.fork()) == 0:
            note.enqueue("child")
            sys.exit()
        os.waitpid(child, 0)
        assert waiting() == ["child", "parent"]
    """)


@pytest.mark.slow
@pytest.mark.parametrize("loaded", [{"CONNECT": "1"}, {}], ids=["at-startup", "by-the-tests"])
def test_own_apps_get_one_temporary_server_for_each_real_one(loaded: dict[str, str], server: Server) -> None:
    tests = """
        class Own(SimpleTestCase):
            def test_sends(self):
                note.enqueue("own")
                assert "echomq.django" not in sys.modules
                assert waiting(EchoMQ(os.environ["SERVER"], prefix="shop")) == ["own"]
                assert waiting(EchoMQ(prefix="shop")) == []
                assert waiting(EchoMQ(os.environ["SERVER"], prefix="shop", fence="other")) == []
    """
    passes(tests, OWN_APP="1", **loaded)
    assert queue_keys(server) == []


@pytest.mark.slow
def test_only_a_program_with_django_waits_for_its_test_module_and_none_imports_it() -> None:
    text = """
        import sys
        from echomq import EchoMQ

        finders = list(sys.meta_path)
        EchoMQ()
        assert sys.meta_path == finders
        import django
        django.setup()
        EchoMQ()
        assert "django.test" not in sys.modules
        import django.test.utils
        assert [finder for finder in sys.meta_path if "echomq" in type(finder).__module__] == []
        assert django.test.utils.__spec__.loader.get_source("django.test.utils")
    """
    run("-c", dedent(text))


@pytest.mark.slow
@pytest.mark.parametrize("method", ["forkserver", "spawn"])
def test_process_pool_of_a_test_sends_to_that_tests_server(server: Server, method: str) -> None:
    tests = """
        import django
        from concurrent.futures import ProcessPoolExecutor

        def send(text):
            note.enqueue(text)

        def send_from_pool(text):
            with ProcessPoolExecutor(1, initializer=django.setup) as pool:
                pool.submit(send, text).result()

        class Pools(SimpleTestCase):
            def test_pools(self):
                send_from_pool("run")
                with mq.testing():
                    send_from_pool("block")
                    assert waiting() == ["block"]
                assert waiting() == ["run"]
    """
    passes(tests, START_METHOD=method)
    assert queue_keys(server) == []
