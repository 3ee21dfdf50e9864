"""Threads are woken one at a time, and yet no function and no result waits for a function that blocks."""

from __future__ import annotations

import threading
from contextlib import closing

import pytest

from echomq.runtime import thread_pool
from echomq.runtime.thread_pool import ThreadPool
from support.consumer_scene import until


def pool(size: int) -> closing[ThreadPool]:
    return closing(ThreadPool(size, "pool"))


def collect(values: list[object], value: object, error: BaseException | None) -> None:
    values.append(error or value)


async def test_idle_threads_all_wake_for_functions_that_wait_for_each_other() -> None:
    values: list[object] = []
    together = threading.Barrier(8)
    with pool(8) as threads:
        for _ in range(20):
            values.clear()
            for _ in range(8):
                threads.run(collect, values, together.wait)
            await until(lambda: len(values) == 8)
            assert set(values) == set(range(8))


@pytest.mark.parametrize("size", [1, 2, 4])
async def test_result_is_delivered_while_later_functions_block(size: int) -> None:
    values: list[object] = []
    go = threading.Event()
    with pool(size) as threads:
        for _ in range(10):
            go.clear()
            values.clear()
            for function in (lambda: "short", go.wait, go.wait, go.wait):
                threads.run(collect, values, function)
            try:
                await until(lambda: values)
                assert values == ["short"]
            finally:
                go.set()
            await until(lambda: len(values) == 4)


async def test_functions_queued_at_close_still_run_concurrently() -> None:
    values: list[object] = []
    together = threading.Barrier(4)
    with pool(4) as threads:
        for _ in range(4):
            threads.run(collect, values, together.wait)
        await until(lambda: len(values) == 4)
        for _ in range(4):
            threads.run(collect, values, together.wait)
    await until(lambda: len(values) == 8)
    assert set(values) == set(range(4))
    await until(lambda: not any(each.name.startswith("pool ") for each in threading.enumerate()))


async def test_end_idle_threads_stops_only_surplus_threads_and_calls_on_exit() -> None:
    values: list[object] = []
    exited: list[threading.Thread] = []
    with closing(ThreadPool(8, "pool", on_exit=lambda: exited.append(threading.current_thread()))) as threads:
        for at_once in (8, 3):
            values.clear()
            together = threading.Barrier(at_once)
            for _ in range(at_once):
                threads.run(collect, values, together.wait)
            await until(lambda at_once=at_once: len(values) == at_once)
            threads.end_idle_threads()
        await until(lambda: len(exited) == 5 and not any(thread.is_alive() for thread in exited))
        values.clear()
        together = threading.Barrier(8)
        for _ in range(8):
            threads.run(collect, values, together.wait)
        await until(lambda: len(values) == 8)
        assert len(exited) == 5


async def test_end_threads_above_keeps_a_thread_for_each_queued_function() -> None:
    values: list[object] = []
    exited: list[None] = []
    with closing(ThreadPool(8, "pool", on_exit=lambda: exited.append(None))) as threads:
        for at_once in (8, 5):
            values.clear()
            together = threading.Barrier(at_once)
            for _ in range(at_once):
                threads.run(collect, values, together.wait)
            threads.end_threads_above(2)
            await until(lambda at_once=at_once: len(values) == at_once)
        await until(lambda: len(exited) == 3)
        threads.end_threads_above(2)
        await until(lambda: len(exited) == 6)


@pytest.mark.parametrize(("warm_s", "used"), [(600, 1), (0, 4)], ids=["close together", "far apart"])
async def test_threads_take_turns_unless_functions_follow_each_other_closely(monkeypatch, warm_s, used) -> None:
    monkeypatch.setattr(thread_pool, "_WARM_S", warm_s)
    values: list[object] = []
    together = threading.Barrier(4)
    with pool(4) as threads:
        for _ in range(4):
            threads.run(collect, values, together.wait)
        for count in range(4, 12):
            await until(lambda count=count: len(values) == count and len(threads._wakes._waiting) == 4)
            threads.run(collect, values, threading.get_ident)
        await until(lambda: len(values) == 12)
    assert len(set(values[4:])) == used
