"""A habit from another job queue gets one line that names the way."""

from __future__ import annotations

from unittest.mock import create_autospec

import pytest

from echomq import EchoMQ, mint


def test_celery_style_names_and_options_raise_with_the_echomq_equivalent() -> None:
    mq = EchoMQ()
    send = mq.job(name="send")(lambda: None)
    for thing, name, way in (
        (mq, "task", "@mq.job"),
        (send, "delay", "enqueue"),
        (send.after(1), "apply_async", "enqueue"),
        (send, "delay_on_commit", "transaction.on_commit"),
        (send, "request", "current_job"),
        (send, "run", "call it.*mq.eager"),
        (send.s(), "delay", "enqueue"),
        (mq.handle(mint()), "revoke", "cancel"),
    ):
        with pytest.raises(AttributeError, match=f"{name}.*{way}"):
            getattr(thing, name)
    with pytest.raises(TypeError, match="current_job"):
        mq.job(bind=True)
    for keyword, way in (("base", "middleware"), ("time_limit", "process=True"), ("soft_time_limit", "cleanup=")):
        with pytest.raises(TypeError, match=f"{keyword}.*{way}"):
            mq.job(**{keyword: 60})
    with pytest.raises(TypeError, match="after"):
        send.options(countdown=5)


def test_user_code_can_still_define_task_and_delay_attributes() -> None:
    class Shim:
        task = "mine"

    class Mine(EchoMQ, Shim): ...

    send = Mine().job(name="send")(lambda: None)
    assert create_autospec(EchoMQ).job
    send.delay = send.enqueue
    assert (Mine().task, Mine.task, send.delay) == ("mine", "mine", send.enqueue)
