"""A child of `multiprocessing` sends to the server that its parent uses. `server` stands for the app's real one.

These tests also fail if `multiprocessing` drops `_config`, the private settings that it pickles for each child.
"""

import gc
import weakref
from textwrap import dedent

import pytest

from echomq import EchoMQ
from support.subprocesses import cli, python

pytestmark = pytest.mark.slow

FILES = {
    "app.py": """
        import os
        from types import SimpleNamespace
        from echomq import EchoMQ

        mq, other = EchoMQ(os.environ["REAL"], max_attempts=1), EchoMQ(os.environ["REAL"])
        held = SimpleNamespace(mq=EchoMQ(os.environ["REAL"]))
    """,
    "jobs.py": """
        from app import held, mq, other
        from pools import in_pool, send

        mail = mq.job(name="mail", queue="mail")(lambda text: None)
        stays = other.job(name="mail", queue="mail")(lambda text: None)
        hidden = held.mq.job(name="mail", queue="mail")(lambda text: None)

        @mq.job(name="in thread")
        def in_thread(): in_pool(send, "from a thread")

        @mq.job(name="in process", process=True)
        def in_process(): in_pool(send, "from a job process")
    """,
    "pools.py": """
        import importlib.util, multiprocessing, os, sys
        from concurrent.futures import ProcessPoolExecutor

        def in_pool(function, *args):
            with ProcessPoolExecutor(1, multiprocessing.get_context(os.environ.get("METHOD"))) as pool:
                return pool.submit(function, *args).result()

        def send(text, job="mail"):
            importlib.util.find_spec("app"), importlib.util.find_spec("jobs")  # as Django's autodiscovery does
            import jobs
            getattr(jobs, job).enqueue(text)

        def send_without_jobs(text):
            from app import mq
            mq.remote("mail", queue="mail").enqueue(text)

        def has_imported_app():
            return "app" in sys.modules

        def is_test():
            from app import mq
            return mq.backend.test is not None
    """,
}

TESTS = """
    import os
    from echomq.errors import EagerError
    from pools import *

    def texts(mq):
        return [job.args[0] for job in mq.enqueued()]

    if __name__ == "__main__":
        from jobs import held, in_process, mq

        for where in (None, os.environ["OTHER"]):  # the fork server outlives the first test
            with mq.testing(where):
                in_pool(send, "child")
                in_pool(in_pool, send_without_jobs, "grandchild")
                in_pool(send, "another app", "stays")
                assert texts(mq) == ["child", "grandchild"], texts(mq)
        with mq.testing():
            assert in_pool(in_pool, is_test)
            assert in_pool(has_imported_app) == (os.environ["METHOD"] == "fork")
            in_process.enqueue()
            mq.drain_blocking(queues=["default"], raise_errors=True)
            assert texts(mq) == ["from a job process"]
        with held.mq.testing():
            in_pool(send, "no global", "hidden")
            assert texts(held.mq) == ["no global"]
        with mq.eager():
            assert in_pool(abs, -1) == 1
            try:
                in_pool(send, "eager")
            except EagerError as error:
                print(error)
        in_pool(send, "after the tests")
        mq.use_server(os.environ["OTHER"])
        in_pool(send, "after use_server")
"""

SCRIPT = """
    import os, sys
    from echomq import EchoMQ

    mq = EchoMQ(os.environ["REAL"])
    assert __name__ != "__main__" or "multiprocessing" not in sys.modules, "an app without a redirect imports no more"
    from pools import in_pool

    def send():
        mq.remote("mail", queue="mail").enqueue("script")

    if __name__ == "__main__":
        later = mq
        mq.use_server(os.environ["OTHER"])
        in_pool(send)
"""


@pytest.fixture
def urls(server, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name, text in (FILES | {"tests.py": TESTS, "script.py": SCRIPT}).items():
        (tmp_path / name).write_text(dedent(text))
    with EchoMQ().testing() as other:
        yield {"REAL": server.url, "OTHER": other.url}


def mail(url):
    with EchoMQ(url) as mq:
        return sorted(job.args[0] for job in mq.inspect.jobs("mail"))


@pytest.mark.parametrize("method", ["forkserver", "spawn", "fork"])
def test_child_uses_the_server_that_its_parent_has_at_its_start(urls, method):
    done = python("tests.py", METHOD=method, **urls)
    assert done.returncode == 0, done.stderr
    assert "mq.eager() has no server that a child of multiprocessing could use" in done.stdout
    assert mail(urls["REAL"]) == ["after the tests", "another app", "another app"]
    assert mail(urls["OTHER"]) == ["after use_server"]


def test_child_of_a_script_that_holds_the_app_uses_its_parents_server(urls):
    done = python("script.py", **urls)
    assert (done.stderr, mail(urls["REAL"]), mail(urls["OTHER"])) == ("", [], ["script"])


@pytest.mark.parametrize("flags", [[], ["--max-jobs=9"]], ids=["alone", "supervised"])
def test_pool_of_a_job_uses_the_workers_url(urls, flags):
    with EchoMQ(urls["OTHER"]) as mq:
        mq.enqueue_many(mq.remote(name).s() for name in ("in thread", "in process"))
    done = cli("worker", "jobs:mq", "--queue=default", "--burst", "--url", urls["OTHER"], *flags, **urls)
    assert (mail(urls["REAL"]), mail(urls["OTHER"])) == ([], ["from a job process", "from a thread"]), done.stderr


def test_redirect_keeps_no_app_alive(server):
    mq = EchoMQ()
    mq.job(name="mail")(lambda: None)
    mq.use_server(server.url)
    app = weakref.ref(mq)
    del mq
    gc.collect()
    assert app() is None
