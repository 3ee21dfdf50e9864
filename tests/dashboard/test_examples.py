"""The dashboard works, and is guarded, in FastAPI, Starlette and Flask."""

from __future__ import annotations

import runpy
from contextlib import ExitStack

import pytest

from echomq import jobs, mint
from support.examples import ROOT
from support.web import by_asgi, by_wsgi, pausing


@pytest.fixture
def load(server, monkeypatch):
    monkeypatch.setenv("ECHOMQ_URL", server.url)
    monkeypatch.setenv("SECRET_KEY", "for this test")
    with ExitStack() as stack:

        def load(name):
            example = runpy.run_path(str(ROOT / "examples" / name))
            return example["app"], stack.enter_context(example["mq"])

        yield load


def check(ask, app, mq, staff: dict[str, str]) -> None:
    mq.run(jobs.enqueue("default", mint(), b"{}"))
    assert ask(app, "/queue/").status == ask(app, **pausing("default", "/queue")).status == 403
    assert b'"/queue/static/dash.css"' in ask(app, "/queue/", headers=staff).body
    assert ask(app, "/queue/static/dash.css", headers=staff).status == 200
    assert ask(app, **pausing("default", "/queue"), headers=staff).headers["location"].startswith("/queue/")
    assert mq.queue("default").info().paused


def logged_in(ask, app) -> dict[str, str]:
    return {"Cookie": ask(app, "/login").headers["set-cookie"].partition(";")[0]}


@pytest.mark.slow
def test_fastapi_example_serves_the_dashboard_only_to_staff(load):
    app, mq = load("dashboard_fastapi.py")
    check(by_asgi, app, mq, {"X-Forwarded-Groups": "support,operators"})


def test_starlette_example_serves_the_dashboard_only_to_staff(load):
    from starlette.responses import Response

    app, mq = load("dashboard_starlette.py")
    app.add_route("/login", lambda request: request.session.update(staff=True) or Response())
    check(by_asgi, app, mq, logged_in(by_asgi, app))


def test_flask_example_serves_the_dashboard_only_to_staff(load):
    from flask import session

    app, mq = load("dashboard_flask.py")
    app.add_url_rule("/login", "login", lambda: session.update(staff=True) or "")
    check(by_wsgi, app, mq, logged_in(by_wsgi, app))
