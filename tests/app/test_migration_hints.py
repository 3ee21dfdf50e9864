"""A habit from another job queue gets one line that names the way."""

from __future__ import annotations

import pydoc
from datetime import UTC, datetime
from functools import partial
from unittest.mock import Mock, create_autospec

import pytest

from echomq import CatchUp, Cron, EchoMQ, Every, Retry, Worker, chain, current_job, mint
from echomq.errors import EchoMQError, InvalidInputError, JobDefinitionError
from support.apps import burst
from support.subprocesses import cli, python


def test_celery_style_names_and_options_raise_with_the_echomq_equivalent() -> None:
    mq = EchoMQ()
    send = mq.job(name="send")(lambda: None)
    for thing, name, way in (
        (mq, "task", "@mq.job"),
        (mq, "control", "cancel"),
        (mq, "Task", "middleware"),
        (send, "apply_async_on_commit", "transaction.on_commit"),
        (send, "delay", "enqueue"),
        (send.after(1), "apply_async", "enqueue"),
        (send, "delay_on_commit", "transaction.on_commit"),
        (send, "request", "current_job"),
        (send, "run", "call it.*mq.eager"),
        (send.s(), "delay", "enqueue"),
        (mq.handle(mint()), "revoke", "cancel"),
        (send, "kiq", "aenqueue"),
        (mq, "add_job", "every.*cron.*register"),
        (mq, "scheduled_job", "schedule="),
        (mq, "get_jobs", "mq.schedules"),
        (mq, "remove_job", "cancel.*remove"),
        (mq, "reschedule_job", "register.*reschedule"),
        (mq, "start", "Worker"),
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
    assert "task" in dir(Mine())
    assert "delay" in dir(send)


def test_dir_and_strict_mocks_omit_the_names_that_only_give_advice() -> None:
    mq = EchoMQ()
    send = mq.job(name="send")(lambda: None)
    for thing, missing, existing in (
        (mq, "task", "job"),
        (send, "delay", "enqueue"),
        (send.s(), "delay", "enqueue"),
        (mq.handle(mint()), "revoke", "cancel"),
        (send.every(60, name="often"), "enqueue", "register"),
    ):
        assert (missing in dir(thing), existing in dir(thing)) == (False, True)
    for mock in (create_autospec(send), Mock(spec_set=send)):
        mock.enqueue()
        with pytest.raises(AttributeError, match="delay"):
            mock.delay()


def test_help_of_a_class_says_that_an_advised_name_does_not_exist() -> None:
    assert "Does not exist: decorate the function with @mq.job" in pydoc.plain(pydoc.render_doc(EchoMQ))


ADVICE = {
    "max_retries max_tries retry_kwargs": "max_attempts",
    "retry_backoff retry_jitter retry_backoff_max": "Jitter",
    "min_backoff max_backoff": "Exponential",
    "throws dont_autoretry_for": "discard_on",
    "retry_when": "Retry or Discard",
    "ttl max_age _expires": "use expires",
    "ttl": "expires for RQ.*result_ttl for SAQ",
    "rate_limit": r"lane_rate=.*lane_by.*each value.*set\(rate=",
    "retry_delay": "backoff=",
    "context": "current_job",
    "max_instances": "overlap=",
    "misfire_grace_time": "expires=",
    "run_date": r"\.at\(",
    "jobstores": "server",
    "ssl_ca_certs": "in the URL",
    "failure_ttl": "--keep-dead-for",
    "result_expires": "use result_ttl",
    "at_front": "priority=1",
    "depends_on": "chain",
    "task_id job_id": "own_id=",
    "_job_id": "dedup=.*own_id=",
    "actor_name task_name": "name=",
    "time_limit job_timeout": "async function.*only timeout",
    "queue_name _queue_name task_routes": "queue=",
    "headers": "use meta",
    "link": "use on_success",
    "link_error on_retry_exhausted": "use on_dead",
    "timezone": "use tz",
    "include": "imports=",
    "broker": "one URL",
}


@pytest.mark.parametrize("keywords", ADVICE)
def test_option_of_another_queue_gets_its_advice_wherever_it_is_passed(keywords):
    mq = EchoMQ()
    send = mq.job(name="send")(lambda: None)
    for keyword in keywords.split():
        for call in (mq.job, send.options, EchoMQ):
            with pytest.raises(TypeError, match=f"'{keyword}'; (?!did you mean|valid keywords).*{ADVICE[keywords]}"):
                call(**{keyword: 1})


LATER = datetime(2090, 1, 1, tzinfo=UTC)


def ways_to_schedule():
    send = EchoMQ().job(name="send")(lambda: None)
    at_run_time = [partial(send.every, 60, name="often"), partial(send.cron, "@daily", name="daily")]
    return [*at_run_time, partial(Every, 60), partial(Cron, "@daily")]


@pytest.mark.parametrize(
    ("keyword", "option", "value"),
    [
        ("max_instances", "overlap", "skip"),
        ("coalesce", "catch_up", CatchUp.all(10)),
        ("next_run_time", "start", LATER),
        ("next_run_time", "paused", True),
        ("replace_existing", "paused", False),
        ("start_date", "start", LATER),
        ("end_date", "end", LATER),
        ("id", "name", "poll"),
        ("job_id", "name", "poll"),
    ],
)
def test_apschedulers_keyword_is_refused_with_an_option_that_every_schedule_accepts(keyword, option, value):
    for schedule in ways_to_schedule():
        with pytest.raises((TypeError, InvalidInputError), match=f"{keyword}.* {option}="):
            schedule(**{keyword: "poll"})
        assert schedule(**{option: value}).text


def test_advice_for_next_run_time_runs_the_job_at_every_startup(mq):
    ran = []
    refresh = mq.job(name="refresh")(lambda: ran.append(1))
    with pytest.raises(TypeError, match=r"to run at once, call run_now\(\)"):
        refresh.every(hours=6, name="often", next_run_time=LATER)
    for startups in (1, 2, 3):
        refresh.every(hours=6, name="often", first_in=6 * 3_600).register()
        mq.schedule("often").run_now()
        burst(mq)
        assert len(ran) == startups


def test_schedule_at_run_time_says_where_arguments_and_send_options_go():
    for schedule in ways_to_schedule()[:2]:
        for keyword, way in (("args", "register"), ("max_attempts", "options"), ("misfire_grace_time", "@mq.job")):
            with pytest.raises(TypeError, match=rf"{keyword}.*{way}\("):
                schedule(**{keyword: 1})


def test_errors_of_a_schedule_suggest_no_option_that_it_refuses():
    with pytest.raises(TypeError, match=r"timezone.*remove it"):
        Every(60, timezone="UTC")
    with pytest.raises(TypeError, match="did you mean tz"):
        Every(60, timezone="UTC", exclude="2090-01-01")
    with pytest.raises(TypeError, match=r"valid keywords are (?!.*id\b)"):
        Cron("@daily", hour=3)
    assert Every(60, id=None, own_id=None).text


def test_bound_method_is_refused_with_the_advice_to_look_up_its_object():
    class Bot:
        def remind(self): ...

    with pytest.raises(JobDefinitionError, match=r"remind.*by an id"):
        EchoMQ().job(Bot().remind)


def test_only_a_typo_gets_a_suggestion():
    mq = EchoMQ()
    for keyword in ("retry_policy", "on_retry", "on_stopped", "result_extended", "own_id"):
        with pytest.raises(TypeError, match="valid keywords are"):
            mq.job(**{keyword: 1})
    with pytest.raises(TypeError, match="did you mean max_attempts"):
        mq.job(max_atempts=1)


def test_other_habits_get_their_remedy():
    mq = EchoMQ()
    mq.job(name="send")(lambda: None)
    for habit, remedy in (
        (lambda: mq.job(timeout=-1), "math.inf"),
        (lambda: mq.job(result_ttl=-1), "math.inf"),
        (lambda: mq.job("default"), "queue='default'"),
        (lambda: Retry(countdown=5), "seconds="),
        (lambda: Retry(delay=1_000), "milliseconds="),
        (lambda: EchoMQ(discard_on=Exception), r"@mq.job\(discard_on="),
        (lambda: Retry(max=3), "max_attempts=.*backoff="),
        (lambda: Worker(mq, queues=["tenant-*"]), "lanes"),
        (current_job, "catch echomq.errors.InvalidInputError"),
    ):
        with pytest.raises((TypeError, EchoMQError), match=remedy):
            habit()


def test_advice_does_not_hide_the_defaults_of_the_apps_constructor(monkeypatch):
    monkeypatch.setitem(EchoMQ.__init__.__kwdefaults__, "max_payload", 5_000)
    assert EchoMQ().max_payload == 5_000


def test_unknown_name_in_jobs_is_a_key_error_with_advice():
    mq = EchoMQ()
    mq.job(name="send")(lambda: None)
    with pytest.raises(KeyError, match=r"nearest: 'send'.*import") as caught:
        mq.jobs["sned"]
    assert (caught.value.args[0], mq.jobs.get("sned"), "sned" in mq.jobs) == ("sned", None, False)


def test_sent_flow_says_how_to_forget_its_results(mq):
    send = mq.job(name="send")(lambda: None)
    with pytest.raises(AttributeError, match="for job in sent"):
        chain(send.s(), send.s()).enqueue().forget()


@pytest.mark.slow
def test_celery_habits_on_the_command_line(server, tmp_path):
    (tmp_path / "tasks.py").write_text("from echomq import EchoMQ\nmq = EchoMQ()\nmq.job(name='f')(lambda: None)")
    worker = cli("worker", "tasks:mq", "--burst", "--log-level", "ERROR", folder=tmp_path, ECHOMQ_URL=server.url)
    assert (worker.returncode, worker.stderr) == (0, "")
    assert "use --log-level" in cli("worker", "-l", "INFO").stderr
    assert "runs schedules" in cli("beat").stderr


@pytest.mark.slow
def test_app_that_is_run_as_a_script_is_told_of_its_second_copy(tmp_path):
    app = "from echomq import EchoMQ, Worker\nmq = EchoMQ(imports=['mail'])\nif __name__ == '__main__': Worker(mq)"
    (tmp_path / "shop.py").write_text(app)
    (tmp_path / "mail.py").write_text("from shop import mq\nmq.job(name='send')(lambda: None)")
    assert "second app" in python("-m", "shop", folder=tmp_path).stderr
