"""The app's defaults act as if each job had said them, and the nearest word wins."""

from __future__ import annotations

import math
from collections import Counter
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from echomq import Discard, EchoMQ, Failure, InvalidInputError
from support.apps import orphaned
from support.servers import Server


def test_job_options_override_the_app_defaults() -> None:
    mq = EchoMQ("valkey://127.0.0.1", timeout=60, max_attempts=5, backoff=7, result_ttl=0)
    silent = mq.job(name="silent", timeout=None)(lambda: None).defaults
    said = EchoMQ("valkey://127.0.0.1").job(name="silent", timeout=60, max_attempts=5, backoff=7, result_ttl=0)
    assert silent == said(lambda: None).defaults
    own = mq.job(name="own", timeout=math.inf, max_attempts=2, result_ttl=1)(lambda: None).defaults
    assert (own.timeout_ms, own.max_attempts, own.result_ttl_ms, own.backoff) == (None, 2, 1_000, silent.backoff)


def test_default_on_dead_runs_for_every_dead_job_except_itself(server: Server) -> None:
    mq, runs, told = EchoMQ(max_attempts=2, on_dead="old.alert"), Counter(), []

    @mq.job(name="work")
    def work(tag: str) -> None:
        runs[tag] += 1
        raise ValueError(tag)

    @mq.job(name="alert", aliases=["old.alert"], max_attempts=1)
    def alert(failure: Failure) -> None:
        told.append((failure.name, failure.args))
        raise ValueError("this one dies too")

    with mq.testing(server.url):
        work.enqueue("app")
        work.options(max_attempts=3).enqueue("send")
        work.after(hours=1).enqueue("cancelled").cancel()
        mq.drain_blocking(retries=True)
    assert runs == {"app": 2, "send": 3}
    assert sorted(told) == [("work", ["app"]), ("work", ["send"])]


def test_option_conflict_error_mentions_the_app_default() -> None:
    with pytest.raises(InvalidInputError, match="the app's default"):
        EchoMQ("valkey://127.0.0.1", max_attempts=1).job(retry_on=OSError)


@pytest.mark.parametrize("is_batch", [False, True])
@pytest.mark.parametrize(
    ("of_app", "own", "attempts"),
    [
        ({"max_attempts": 1}, {"backoff": [30, 120, 600]}, 4),
        ({"max_attempts": 1}, {"backoff": (30,), "retry_on": OSError}, 2),
        ({"max_attempts": 9}, {"backoff": [30, 120]}, 9),
        ({"max_attempts": 2}, {"backoff": 30}, 2),
        ({"max_attempts": 1}, {"backoff": [30, 120], "max_attempts": 1}, 1),
        ({"max_attempts": 1}, {"backoff": 30, "max_attempts": 1}, 1),
        ({"max_attempts": 1, "backoff": [30, 120]}, {"backoff": None}, 1),
        ({"max_attempts": 1}, {"backoff": 0}, None),
        ({"max_attempts": 1}, {"backoff": lambda _: 0}, None),
    ],
)
def test_apps_max_attempts_never_cuts_a_jobs_own_backoff(of_app, own, attempts, is_batch) -> None:
    mq = EchoMQ("valkey://127.0.0.1", **of_app)
    decorator = partial(mq.batch, queue="rows", size=2) if is_batch else mq.job
    if attempts is None:
        with pytest.raises(InvalidInputError, match=r"backoff .* max_attempts=1: give the job its own max_attempts"):
            decorator(**own)
    else:
        assert decorator(name="work", **own)(lambda rows: None).defaults.max_attempts == attempts


def fails_to_alert(failure: Failure) -> None:
    raise Discard(failure.name)


def test_default_on_dead_callback_does_not_trigger_itself_under_another_import_path(server: Server) -> None:
    mq = EchoMQ(on_dead=f"{'.'.join(Path(__file__).with_suffix('').parts[-5:])}.fails_to_alert")
    alert = mq.job(fails_to_alert)
    assert alert.defaults.callbacks.on_dead is None
    with mq.testing(server.url):
        orphaned(mq.job(name="work")(lambda: None).s())
        assert [run.name for run in mq.drain_blocking().runs] == [alert.name]


@pytest.mark.parametrize(
    "wrong",
    [{"max_attempts": 0}, {"timeout": -1}, {"backoff": []}, {"result_ttl": "1h"}, {"on_dead": print}, {"on_dead": ""}],
)
def test_invalid_default_is_rejected_by_the_app_constructor(wrong: dict[str, Any]) -> None:
    with pytest.raises(InvalidInputError, match=next(iter(wrong))):
        EchoMQ("valkey://127.0.0.1", **wrong)
