"""A keyword of the wrong type is refused where it is written, in one sentence that names it."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from functools import partial
from typing import Any

import pytest

from echomq import Cron, EchoMQ, Every, InvalidInputError, Middleware, Supervisor, Worker

URL = "redis://localhost:1"
UNTYPED: Any = object()
"""Stands for callers that no type checker has looked at."""


def app() -> EchoMQ:
    mq = EchoMQ(URL)

    @mq.job
    def nothing() -> None: ...

    return mq


app_with: Any = partial(EchoMQ, URL)
embedded: Any = EchoMQ
supervisor: Any = Supervisor
every: Any = partial(Every, hours=1)
cron: Any = partial(Cron, "* * * * *")


def worker(**options: Any) -> Worker:
    return Worker(app(), **options)


def under_test(**options: Any) -> object:
    return app().testing(**options)


def eager(**options: Any) -> object:
    return app().eager(**options)


def drain(**options: Any) -> object:
    with app().testing() as trial:
        return trial.mq.drain_blocking(**options)


def asserting(**options: Any) -> object:
    with app().testing() as trial:
        return trial.mq.assert_enqueued("nothing", **options)


@pytest.mark.parametrize("wrong", [5, "no", None, [], UNTYPED])
@pytest.mark.parametrize(
    ("made", "word"),
    [
        (app_with, "events"),
        *[(worker, word) for word in ("burst", "events", "log_payloads", "prune_schedules")],
        (partial(supervisor, "tasks:mq"), "reload"),
        (under_test, "eager"),
        (eager, "raise_errors"),
    ],
)
def test_boolean_options_reject_truthy_and_falsy_non_booleans(
    made: Callable[..., object], word: str, wrong: object
) -> None:
    with pytest.raises(InvalidInputError, match=f"^{word} must be True or False, not "):
        made(**{word: wrong})


@pytest.mark.parametrize("wrong", [5, "no", [], UNTYPED])
def test_durable_rejects_non_booleans_other_than_none(wrong: object) -> None:
    with pytest.raises(InvalidInputError, match=r"^durable must be True or False, not "):
        embedded(durable=wrong)


@pytest.mark.parametrize("word", ["retries", "schedules", "raise_errors"])
def test_drain_flags_reject_non_booleans(word: str) -> None:
    with pytest.raises(InvalidInputError, match=f"^{word} must be True or False, not 5$"):
        drain(**{word: 5})


@pytest.mark.parametrize(
    ("made", "options", "message"),
    [
        (app_with, {"middleware": 5}, r"^middleware must be a list of middleware, as in \[Audit\(\)\], not 5$"),
        (app_with, {"middleware": Middleware()}, r"^middleware must be a list of middleware"),
        (app_with, {"middleware": "audit"}, r"^middleware must be a list of middleware"),
        (app_with, {"fence": None}, r"^fence must be str, not NoneType"),
        (embedded, {"home": 5}, r"^home must be the path of a folder, as a string or a Path, not 5$"),
        (embedded, {"home": b"x"}, r"^home must be the path of a folder"),
        (worker, {"queues": 5}, r"^queues must be a list of names, or a dict of names and weights, not 5$"),
        (worker, {"address": "tasks:mq"}, r"^address must be an Address, as in Address\('tasks:mq'\)"),
        (partial(supervisor, "tasks:mq"), {"grace": "5"}, r"^grace must be a timedelta or a number"),
        (every, {"args": "all"}, r"^a schedule's args must be a list of arguments, as in args=\[5\], not 'all'$"),
        (every, {"args": 5}, r"^a schedule's args must be a list"),
        (cron, {"args": None}, r"^a schedule's args must be a list"),
        (every, {"kwargs": 5}, r"^a schedule's kwargs must be a mapping of names to arguments, not 5$"),
        (cron, {"kwargs": {5: "to"}}, r"^a schedule's kwargs must be a mapping of names"),
        (asserting, {"lane": 5}, r"^lane must be str, not int: 5$"),
    ],
)
def test_wrong_type_error_names_the_option_and_the_expected_type(
    made: Callable[..., object], options: dict[str, object], message: str
) -> None:
    with pytest.raises(InvalidInputError, match=message) as caught:
        made(**options)
    assert "\n" not in str(caught.value)


@pytest.mark.parametrize("wrong", [5, None, "", b"nightly", UNTYPED])
def test_schedule_name_must_be_a_non_empty_string(wrong: Any) -> None:
    with pytest.raises(InvalidInputError, match=r"^the name of a schedule must be a non-empty string"):
        app().schedule(wrong)


@pytest.mark.parametrize("wrong", [5, None, URL, UNTYPED])
def test_worker_rejects_a_non_app_argument(wrong: Any) -> None:
    with pytest.raises(InvalidInputError, match=r"^Worker's first argument must be an EchoMQ, not "):
        Worker(wrong)


@pytest.mark.parametrize("wrong", [5, None, b"tasks:mq", UNTYPED])
def test_supervisor_rejects_an_argument_that_is_not_an_app_or_address(wrong: Any) -> None:
    with pytest.raises(InvalidInputError, match=r"^Supervisor's app must be an EchoMQ, a 'MODULE:OBJECT' string or an"):
        Supervisor(wrong)


def test_supervisor_rejects_an_unknown_keyword_with_a_suggestion() -> None:
    with pytest.raises(TypeError, match=r"^Supervisor\(\) got an .* argument 'proceses'; did you mean processes\?"):
        supervisor("tasks:mq", proceses=2)


def test_middleware_class_is_instantiated_by_both_the_list_and_the_decorator() -> None:
    class Counting(Middleware):
        def before(self, job: object) -> None: ...

    listed, decorated = EchoMQ(URL, middleware=[Counting]), EchoMQ(URL)
    decorated.middleware(Counting)
    for mq in (listed, decorated):
        (layer,) = mq.middleware_stack.around
        assert inspect.ismethod(layer.before)
