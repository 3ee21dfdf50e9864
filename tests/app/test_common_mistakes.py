"""A newcomer's typical mistakes get a response that names the remedy."""

from __future__ import annotations

import logging
import zlib
from importlib import import_module

import pytest

from echomq import Cancel, Discard, EchoMQ, Retry, Snooze, State, jobs, mint
from echomq.app.client.send_options import BY_KEYWORD
from echomq.errors import InvalidInputError, SerializationError
from support.apps import burst

MUST_BE_RAISED = "which has no effect unless it is raised: write `raise` instead of `return`"
INSTRUCTIONS = {"Retry": Retry(seconds=600), "Snooze": Snooze(600), "Discard": Discard("gone"), "Cancelled": Cancel()}


class User:
    """Stands for an ORM's model."""


class Compressing:
    name = "zlib"
    encode = staticmethod(zlib.compress)
    decode = staticmethod(zlib.decompress)


def plain(kind):
    return INSTRUCTIONS.get(kind, kind)


async def coroutine(kind):
    return plain(kind)


def generator(kind):
    yield 1
    return plain(kind)


@pytest.fixture
def send(mq):
    @mq.job(name="send")
    def send(to) -> None: ...

    return send


@pytest.mark.table
@pytest.mark.parametrize("host", ["worker", "drain", "eager"])
@pytest.mark.parametrize(
    "options", [{}, {"result_ttl": 0}, {"codec": Compressing()}], ids=["default", "no result", "codec"]
)
def test_returned_instruction_completes_the_job_and_the_log_says_to_raise_it(server, caplog, host, options):
    with EchoMQ(**options) as mq, mq.eager() if host == "eager" else mq.testing(server.url):
        functions = [mq.job(name=function.__name__)(function) for function in (plain, coroutine, generator)]
        sent = [(function.enqueue(kind), kind) for function in functions for kind in (*INSTRUCTIONS, "a value")]
        if host == "worker":
            burst(mq)
        elif host == "drain":
            mq.drain_blocking()
        assert {job.state() for job, _ in sent} <= {State.COMPLETED, State.ABSENT}
    assert sorted(line for line in caplog.messages if MUST_BE_RAISED in line) == sorted(
        f"job {job.id} ({job.name}) returned {kind}, {MUST_BE_RAISED}" for job, kind in sent if kind in INSTRUCTIONS
    )


@pytest.mark.slow
def test_instruction_returned_in_a_job_process_is_logged(server, tmp_path, monkeypatch, caplog, capfd):
    (tmp_path / "returns_retry.py").write_text(
        "from echomq import EchoMQ, Retry\n"
        "mq = EchoMQ()\n"
        "@mq.job(name='charge', process=True)\n"
        "def charge():\n"
        "    return Retry(seconds=600)\n"
    )
    monkeypatch.syspath_prepend(tmp_path)
    tasks = import_module("returns_retry")
    with tasks.mq as mq, mq.testing(server.url):
        job = tasks.charge.enqueue()
        burst(mq)
        assert job.state() is State.COMPLETED
    assert f"job {job.id} (charge) returned Retry, {MUST_BE_RAISED}" in caplog.text + capfd.readouterr().err


def test_batch_function_may_return_an_instruction_without_a_warning(mq, queue, caplog):
    job = mq.batch(name="rows", queue=queue, size=1)(lambda items: [Snooze(3_600)]).enqueue(1)
    burst(mq)
    assert job.state() is State.SCHEDULED
    assert MUST_BE_RAISED not in caplog.text


def test_error_for_an_object_as_an_argument_says_to_send_its_id(mq, send):
    @mq.job(name="typed")
    def typed(user_id: int) -> None: ...

    for function, argument in ((send, User()), (send, {"owner": [User()]}), (typed, User())):
        with pytest.raises(SerializationError, match=r"User is not JSON; send plain data instead, .* object's id$"):
            function.enqueue(argument)


@pytest.mark.parametrize(
    ("keyword", "advice"),
    [
        ("countdown", ".after(seconds)"),
        ("delay", ".after(seconds)"),
        ("eta", ".at(when)"),
        ("after", ".after(...)"),
        *((keyword, f".options({keyword}=...)") for keyword in BY_KEYWORD),
    ],
)
def test_error_for_an_option_among_the_arguments_shows_where_it_belongs(keyword, advice):
    mq = EchoMQ()
    for lane_by in (None, "to"):
        send = mq.job(name=f"send by {lane_by}", lane_by=lane_by)(lambda to: None)
        with pytest.raises(TypeError) as caught:
            send.enqueue("ada", **{keyword: 60})
        assert str(caught.value).endswith(f"unexpected keyword argument {keyword!r}; write {advice}.enqueue(...)")


def test_parameter_that_is_named_like_an_option_gets_no_advice(mq, send):
    wait = mq.job(name="wait")(lambda delay: None)
    wait.enqueue(delay=60)
    with pytest.raises(TypeError, match=r"unexpected keyword argument 'unit'$"):
        wait.enqueue(delay=60, unit="s")
    with pytest.raises(TypeError) as caught:
        send.enqueue(id=7)  # meant as the missing argument
    assert "options" not in str(caught.value)


@pytest.mark.parametrize("method", ["options", "after", "at", "debounce", "throttle", "every", "cron"])
async def test_send_option_on_a_handle_says_that_the_job_was_sent_and_shows_the_order(mq, send, method):
    job = await send.aenqueue("ada")
    for handle in (job, mq.handle(job.id)):
        with pytest.raises(AttributeError, match=rf"already been sent.* \.{method}\(\.\.\.\)\.(enqueue|register)\("):
            getattr(handle, method)


@pytest.mark.parametrize(("wrong", "right"), [("enqueue", "register"), ("aenqueue", "aregister")])
def test_enqueue_on_a_schedule_names_register(send, wrong, right):
    for schedule in (send.cron("0 9 * * *", name="daily"), send.every(hours=1, name="hourly")):
        with pytest.raises(AttributeError, match=rf"'{wrong}': .*\.{right}\("):
            getattr(schedule, wrong)


def test_worker_with_older_code_advises_a_restart_once_and_stores_the_error_without_advice(mq, queue, send, caplog):
    sent = [mint(), mint()]
    for job_id in sent:
        mq.run(jobs.enqueue(queue, job_id, '{"v":1,"job":"send","args":["ada"],"kwargs":{"delay":1}}'))
    with caplog.at_level(logging.WARNING):
        burst(mq)
    assert caplog.text.count("restart the worker (or use --reload in development)") == 1
    for job_id in sent:
        mq.handle(job_id).promote()
    burst(mq, unknown_patience=0)
    assert {mq.handle(job_id).info().error for job_id in sent} == {
        "the arguments do not fit: send(): got an unexpected keyword argument 'delay'"
    }


@pytest.mark.parametrize("name", ["tasks", "shop.tasks", "__main__", "my-shop", "hunter2"])
def test_app_name_in_place_of_the_url_is_explained_but_not_shown(name):
    with pytest.raises(InvalidInputError, match=r"must be a server URL.* an app has no name") as caught:
        EchoMQ(name)
    assert name not in str(caught.value)
