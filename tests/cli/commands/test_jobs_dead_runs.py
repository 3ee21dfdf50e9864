"""The commands that retry say which runs they leave dead because of their schedule, and what to do."""

import pytest

from echomq import EchoMQ
from support.dead_runs import ADVICE, DeadRuns


@pytest.fixture
def scene(server, queue):
    with EchoMQ(server.url, default_queue=queue) as mq:
        yield DeadRuns(mq, overlap="skip")


@pytest.mark.parametrize("more", [[], ["--json"], ["--most", "1"]], ids=str)
def test_retry_by_search_takes_one_run(run_cli, scene, queue, more):
    result = run_cli("jobs", queue, "--state", "failed", "--retry", "--yes", *more)
    assert (result.code, len(scene.alive())) == (0, 1)
    assert ("stopped at --most" if "--most" in more else f"Leaving 2 jobs dead, because {ADVICE}") in result.err


def test_retry_says_that_the_schedule_became_busy_during_the_question(run_cli, scene, queue):
    result = run_cli("jobs", queue, "--state", "failed", "--retry", answer="y\n", meanwhile=scene.schedule.run_now)
    assert scene.alive() == []
    assert f"Leaving 1 job dead, because {ADVICE}" in result.err


def test_retry_of_one_run_fails_while_another_is_unfinished(run_cli, scene):
    assert run_cli("job", scene.runs[2].id, "--retry").code == 0
    result = run_cli("job", scene.runs[0].id, "--retry")
    assert (result.code, scene.alive()) == (1, [2])
    assert ADVICE in result.err
