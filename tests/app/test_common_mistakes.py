"""A newcomer's typical mistakes get a response that names the remedy."""

from __future__ import annotations

import logging

import pytest

from echomq import EchoMQ, jobs, mint
from echomq.app.client.send_options import BY_KEYWORD
from echomq.errors import InvalidInputError, SerializationError
from support.apps import burst


class User:
    """Stands for an ORM's model."""


@pytest.fixture
def send(mq):
    @mq.job(name="send")
    def send(to) -> None: ...

    return send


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
