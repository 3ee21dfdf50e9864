"""Batch functions in job processes, and in a worker that is stopped or killed."""

from __future__ import annotations

import random
import signal
import zlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from echomq import EchoMQ, Job, JobFailed
from support.embedded import alive
from support.machine_load import stretched
from support.servers import Server, wait_until
from support.subprocesses import NOTING, Start, noted, starting

TASKS = f"""{NOTING}
import threading, zlib
from echomq import Depends, current_jobs

class Zipped:
    name, encode, decode = "zip", staticmethod(zlib.compress), staticmethod(zlib.decompress)

mq = EchoMQ(os.environ["ECHOMQ_URL"], default_queue=os.environ["QUEUE"], codec=Zipped())

def answers(items: list[str], tag: str = "", pid: int = Depends(os.getpid, scope="worker")):
    note("calls", len(items))
    while "holds" in items and (here / "hold").exists():
        time.sleep(0.01)
    time.sleep(float(tag) if items[0].startswith("slow") else 0)
    if "raises" in items or "slow raises" in items:
        raise KeyError("poison")
    if "exits" in items:
        os._exit(3)
    if "hangs" in items:
        time.sleep(600)
    is_main = threading.current_thread() is threading.main_thread()
    return [[item + tag, job.id, is_main, pid] for item, job in zip(items, current_jobs())]

options = dict(queue=os.environ["QUEUE"], size=4, wait=3600, max_attempts=1)
mq.batch(name="apart", process=True, **options)(answers)
mq.batch(name="plain", **options)(answers)

@mq.batch(name="large", process=True, queue=os.environ["QUEUE"] + "-large", size=12, wait=0)
def large(images: list[str]):
    return [len(images)] * len(images)

@mq.batch(name="divide", process=True, **options)
def divide(rows: list[dict[str, int]]):
    return [100 // row.pop("price") for row in rows]

@mq.batch(name="returns", process=True, **options)
def returns(items: list[str], shape: str):
    error = ConnectionError("away")
    return dict(itself=error, dict=dict(bad=error), list=[error] * 5)[shape] if "bad" in items else items

@mq.on_shutdown
def goodbye() -> None:
    note("hook", 0)
    while (here / "hold hook").exists():
        time.sleep(0.01)
"""


class Zipped:
    name, encode, decode = "zip", staticmethod(zlib.compress), staticmethod(zlib.decompress)


@pytest.fixture
def start(tmp_path: Path, server: Server, queue: str) -> Iterator[Start]:
    with starting(tmp_path, TASKS, server, queue, signal.SIGINT) as start:
        yield start


@pytest.fixture
def mq(server: Server, queue: str) -> Iterator[EchoMQ]:
    with EchoMQ(server.url, default_queue=queue, codec=Zipped()) as mq:
        yield mq


def send(mq: EchoMQ, name: str, items: Any, *others: str, **options: Any) -> list[Job[Any]]:
    return mq.enqueue_many(mq.remote(name).options(**options).s(item, *others) for item in items)


def sizes(folder: Path) -> list[int]:
    return [size for size, _ in noted(folder / "calls")]


@pytest.mark.slow
def test_job_process_runs_batches_in_its_main_thread_and_halves_failing_ones(mq, start, tmp_path) -> None:
    sent = [job for item in ("a", "raises", "b", "c") for tag in "12" for job in send(mq, "apart", [item], tag)]
    worker = start("--pool", "1")
    good = [job for place, job in enumerate(sent) if place // 2 != 1]
    answers = [job.get(60) for job in good]
    assert [each[:3] for each in answers] == [
        [text, job.id, True] for text, job in zip(["a1", "a2", "b1", "b2", "c1", "c2"], good, strict=True)
    ]
    assert len({each[3] for each in answers} - {worker.process.pid}) == 1
    assert sizes(tmp_path) == [4, 2, 1, 1, 2] * 2
    wait_until(lambda: sent[3].state() == "dead")
    error = sent[3].info().error
    assert ("KeyError: 'poison'" in error, "in answers" in error, "batch_calls" in error) == (True, True, False)


@pytest.mark.slow
def test_batch_in_a_job_process_fills_although_its_large_jobs_take_several_claims(mq, start, queue) -> None:
    image = random.Random(1).randbytes(450_000).hex()  # the codec only halves it
    sent = send(mq, "large", [image] * 12, queue=f"{queue}-large")
    start("--pool", "1")
    assert [job.get(60) for job in sent] == [12] * 12


@pytest.mark.slow
def test_halved_calls_in_a_job_process_get_unmodified_items(mq, start) -> None:
    sent = send(mq, "divide", [{"price": price} for price in (5, 5, 5, 0)])
    start()
    assert [job.get(60) for job in sent[:3]] == [20] * 3


@pytest.mark.slow
def test_return_value_of_wrong_shape_with_an_exception_fails_the_call_in_a_job_process(mq, start) -> None:
    start("--pool", "1")
    for shape in ("itself", "dict", "list"):
        failed, *others = send(mq, "returns", ["bad", "a", "b", "c"], shape)
        assert [job.get(60) for job in others] == ["a", "b", "c"]
        with pytest.raises(JobFailed, match="ConnectionError: away"):
            failed.get(60)


@pytest.mark.chaos
@pytest.mark.deadline(180)
@pytest.mark.parametrize(("bad", "timeout", "words"), [("exits", None, "stalled"), ("hangs", 5, "process was killed")])
def test_item_that_crashes_or_hangs_its_process_fails_only_its_own_job(
    mq, start, bad: str, timeout, words: str
) -> None:
    sent = send(mq, "apart", ["a", bad, "b", "c"], timeout=timeout)
    start()
    assert [sent[each].get(120)[0] for each in (0, 2, 3)] == ["a", "b", "c"]
    wait_until(lambda: sent[1].state() == "dead")
    assert words in sent[1].info().error


@pytest.mark.chaos
def test_each_halved_call_in_a_job_process_gets_the_full_timeout(mq, start, tmp_path) -> None:
    seconds = stretched(1)
    sent = send(mq, "apart", ["slow raises", "slow", "slow", "slow"], str(seconds), timeout=4 * seconds)
    start()
    assert (sent[3].get(60)[1], sizes(tmp_path)) == (sent[3].id, [4, 2, 1, 1, 2])


@pytest.mark.slow
def test_a_job_process_is_killed_when_all_jobs_of_its_call_are_cancelled(mq, start, tmp_path) -> None:
    sent = send(mq, "apart", ["hangs"] * 4)
    start()
    wait_until(lambda: sizes(tmp_path))
    for job in sent:
        job.cancel()
    wait_until(lambda: not alive(noted(tmp_path / "calls")[0][1]))
    assert send(mq, "apart", "abcd")[0].get(60)[0] == "a"


@pytest.mark.slow
@pytest.mark.parametrize("name", ["plain", "apart"])
def test_after_the_grace_period_no_job_is_handed_back_while_its_call_runs(mq, start, tmp_path, name: str) -> None:
    (tmp_path / "hold hook").touch()
    sent, worker = send(mq, name, ["hangs"] * 4), start("--grace", "0")
    wait_until(lambda: sizes(tmp_path))
    worker.signal(signal.SIGTERM)
    wait_until(lambda: noted(tmp_path / "hook"))
    states = {job.state() for job in sent}
    assert states == {"active"} or not alive(noted(tmp_path / "calls")[0][1])
    (tmp_path / "hold hook").unlink()
    assert worker.wait() == 0
    assert {(job.state(), job.info().failures, job.info().stalled) for job in sent} == {("pending", 0, 0)}


@pytest.mark.chaos
def test_killed_workers_batch_jobs_rerun_without_waiting_for_a_full_batch(mq, start, tmp_path) -> None:
    (tmp_path / "hold").touch()
    short_lease = f"{TASKS}\nfrom echomq import Worker\nWorker.__init__.__kwdefaults__['lease'] = 3"
    sent, worker = send(mq, "plain", ["holds", *"abcde"]), start(tasks=short_lease)
    wait_until(lambda: sizes(tmp_path) and sent[-1].state() == "active")
    worker.signal(signal.SIGKILL)
    worker.wait()
    (tmp_path / "hold").unlink()
    start()
    assert [job.get(60)[0] for job in sent] == ["holds", *"abcde"]
