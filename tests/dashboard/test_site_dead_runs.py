"""The dashboard says which runs a retry leaves dead because of their schedule, and what to do."""

import pytest

from echomq import EchoMQ
from echomq.dashboard.site import Site
from support.dead_runs import ADVICE, DeadRuns
from support.pages import Seen, show


@pytest.fixture
def mq(server, queue):
    with EchoMQ(server.url, default_queue=queue) as mq:
        yield mq


@pytest.fixture
def scene(mq):
    return DeadRuns(mq, overlap="skip")


@pytest.mark.parametrize("state", ["failed", "dead"])
def test_question_says_how_many_runs_stay_dead(mq, scene, queue, state):
    question = Seen(Site(mq), f"/q/ask?do=retry&queue={queue}&state={state}", {})
    assert f"Leaving 2 jobs dead, because {ADVICE}" in question.text
    assert question.press("Retry 1 job").message == f"1 job will run again in {queue}: {scene.runs[0].id}."
    assert scene.alive() == [0]


def test_report_says_how_many_of_the_selected_runs_stay_dead(mq, scene, queue):
    form = {"job": [f"dead {queue} {run.id} 1" for run in scene.runs]}
    first, second = (Seen(Site(mq), "/q/act?do=retry", form).text for _ in range(2))
    assert f"{scene.runs[0].id}. Leaving 2 jobs dead, because {ADVICE}" in first
    assert "Nothing changed. Skipping 1 job, because it is pending, not dead. Leaving 2 jobs dead" in second


def test_report_says_that_the_schedule_became_busy_during_the_question(mq, scene, queue):
    question = Seen(Site(mq), f"/q/ask?do=retry&queue={queue}&state=failed", {})
    scene.schedule.run_now()
    assert "Nothing changed. Leaving 1 job dead" in question.press("Retry 1 job").text


def test_button_of_one_run_says_what_to_do(mq, scene):
    scene.schedule.run_now()
    assert ADVICE in show(mq, f"job?id={scene.runs[0].id}").press("Retry").text
