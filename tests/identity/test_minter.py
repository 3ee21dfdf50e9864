"""Minted ids rise strictly, whatever the clock, the threads and the node do."""

from __future__ import annotations

import itertools
import signal
import sys
import threading
import time

import pytest
from hypothesis import given
from hypothesis import strategies as st

from echomq.identity import IdError, Minter, Snowflake, base62, mint, parse, unix_ms
from echomq.identity.minter import minter as default
from echomq.identity.snowflake import EPOCH_MS, unpack

NOW_MS = 1_750_000_000_000


def parts(text: str) -> Snowflake:
    return unpack(parse(text).snowflake)


def rising(ids: list[str]) -> bool:
    return all(a.encode() < b.encode() for a, b in itertools.pairwise(ids))


def test_id_encodes_timestamp_node_and_sequence() -> None:
    minter = Minter(node=77, clock_ms=lambda: NOW_MS)
    assert parts(minter.mint()) == Snowflake(NOW_MS, 77, 0)
    assert parts(minter.mint("USR")) == Snowflake(NOW_MS, 77, 1)
    assert minter.mint("USR")[:3] == "USR"


def test_the_default_minter_follows_the_wall_clock() -> None:
    before = time.time_ns() // 1_000_000
    text = mint()
    assert text.startswith("JOB")
    assert parts(text).node == default.node
    assert before <= unix_ms(text) <= time.time_ns() // 1_000_000 + 1


def test_default_minter_starts_each_millisecond_at_a_random_sequence_even_with_a_leased_node() -> None:
    default.node = default.node
    firsts: dict[int, int] = {}
    while len(firsts) < 20:
        minted = parts(mint())
        firsts.setdefault(minted.unix_ms, minted.sequence)
    assert len(set(firsts.values())) > 10


def test_own_minter_that_is_given_a_node_starts_each_millisecond_at_zero() -> None:
    minter = Minter(clock_ms=itertools.count(EPOCH_MS + 1_000).__next__)
    minter.node = 7
    assert {parts(minter.mint()).sequence for _ in range(20)} == {0}


def test_ids_minted_together_are_consecutive_despite_a_random_first_sequence() -> None:
    minter = Minter(clock_ms=itertools.count(EPOCH_MS + 1_000).__next__)
    for _ in range(300):
        first, *_, last = minter.mint_many(500)
        assert parse(last).snowflake - parse(first).snowflake == 499


def test_ids_increase_across_many_milliseconds() -> None:
    assert rising([mint() for _ in range(50_000)])


@pytest.mark.slow
@given(
    st.lists(
        st.one_of(
            st.tuples(st.just("clock"), st.integers(-5_000, 5_000)),
            st.tuples(st.just("mint"), st.integers(1, 3)),
            st.tuples(st.just("many"), st.integers(0, 9_000)),
            st.tuples(st.just("node"), st.integers(0, 1023)),
        ),
        max_size=30,
    )
)
def test_ids_increase_despite_clock_jumps_and_node_changes(steps: list[tuple[str, int]]) -> None:
    now_ms = NOW_MS
    minter = Minter(node=512, clock_ms=lambda: now_ms)
    ids = [minter.mint()]
    for step, value in steps:
        if step == "clock":
            now_ms += value
        elif step == "node":
            minter.node = value
        elif step == "mint":
            ids += [minter.mint() for _ in range(value)]
        else:
            ids += minter.mint_many(value)
        assert parts(ids[-1]).unix_ms <= NOW_MS + 5_000 * 30 + len(ids)
    ids.append(minter.mint())
    assert rising(ids)
    assert parts(ids[-1]).node == minter.node


def test_over_4096_ids_in_a_millisecond_spill_into_the_next_millisecond() -> None:
    minter = Minter(node=1, clock_ms=lambda: NOW_MS)
    minted = [parts(minter.mint()) for _ in range(2 * 4096 + 1)]
    assert minted == [Snowflake(NOW_MS + k // 4096, 1, k % 4096) for k in range(2 * 4096 + 1)]


def test_mint_many_returns_the_same_ids_as_repeated_mint() -> None:
    at_once = Minter(node=1000, clock_ms=lambda: NOW_MS)
    in_turn = Minter(node=1000, clock_ms=lambda: NOW_MS)
    assert at_once.mint_many(5) + at_once.mint_many(9_000) == [in_turn.mint() for _ in range(9_005)]
    assert at_once.mint_many(0) == []
    assert at_once.mint() == in_turn.mint()


def test_mixing_mint_and_mint_many_does_not_run_ahead_of_the_clock() -> None:
    minter = Minter(node=3, clock_ms=lambda: NOW_MS)
    ids: list[str] = []
    for _ in range(100):
        ids += [minter.mint(), *minter.mint_many(3)]
    assert rising(ids)
    assert unix_ms(ids[-1]) == NOW_MS


def test_minter_keeps_its_last_timestamp_when_the_clock_steps_back() -> None:
    now_ms = NOW_MS
    minter = Minter(node=1, clock_ms=lambda: now_ms)
    first = minter.mint()
    now_ms = NOW_MS - 3_600_000
    second = minter.mint()
    assert first < second
    assert unix_ms(second) == NOW_MS
    now_ms = NOW_MS + 1
    assert parts(minter.mint()) == Snowflake(NOW_MS + 1, 1, 0)


def test_clock_before_the_epoch_still_gives_increasing_ids() -> None:
    minter = Minter(node=1, clock_ms=lambda: 0)
    ids = [minter.mint() for _ in range(5)]
    assert rising(ids)
    assert unix_ms(ids[0]) == EPOCH_MS


def test_minting_past_the_last_timestamp_raises_id_error() -> None:
    minter = Minter(node=1023, clock_ms=lambda: EPOCH_MS + 2**41 - 1)
    assert len(minter.mint_many(4096)) == 4096
    with pytest.raises(IdError, match="2093"):
        minter.mint()
    with pytest.raises(IdError, match="2093"):
        minter.mint_many(1)


def test_ids_keep_increasing_after_switching_to_a_lower_node() -> None:
    minter = Minter(node=900, clock_ms=lambda: NOW_MS)
    before = minter.mint()
    minter.node = 3
    after = minter.mint()
    assert before < after
    assert parts(after).node == minter.node == 3


def test_a_random_node_is_in_range() -> None:
    assert all(0 <= Minter().node <= 1023 for _ in range(100))


@pytest.mark.parametrize("node", [-1, 1024, True, 1.5, "1"])
def test_a_bad_node_is_refused(node: int) -> None:
    with pytest.raises(IdError, match="node"):
        Minter(node=node)
    minter = Minter(node=9)
    with pytest.raises(IdError, match="node"):
        minter.node = node
    assert minter.node == 9


@pytest.mark.parametrize("n", [-1, True, 1.5, "1"])
def test_mint_many_rejects_an_invalid_count(n: int) -> None:
    with pytest.raises(IdError, match="the number of ids must be an int of 0 or more"):
        Minter().mint_many(n)


@pytest.mark.parametrize("namespace", ["", "job", "JOBS", "J B"])
def test_a_bad_namespace_is_refused(namespace: str) -> None:
    with pytest.raises(IdError, match="three letters"):
        mint(namespace)
    with pytest.raises(IdError, match="three letters"):
        default.mint_many(1, namespace)


def test_concurrent_threads_mint_unique_increasing_ids() -> None:
    minter = Minter(node=1)
    batches: list[list[str]] = []
    barrier = threading.Barrier(4)

    def work() -> None:
        barrier.wait()
        ids: list[str] = []
        for k in range(3_000):
            ids.append(minter.mint())
            if k % 100 == 0:
                ids += minter.mint_many(7)
        batches.append(ids)

    threads = [threading.Thread(target=work) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert len(batches) == 4
    assert all(rising(ids) for ids in batches)
    everything = [i for ids in batches for i in ids]
    assert len(set(everything)) == len(everything) == 4 * (3_000 + 30 * 7)


def test_ids_increase_when_threads_mint_in_turn() -> None:
    minter = Minter(node=1)
    last = minter.mint()
    for _ in range(50):
        got: list[str] = []
        thread = threading.Thread(target=lambda out=got: out.append(minter.mint()))
        thread.start()
        thread.join()
        assert last < got[0]
        last = minter.mint()
        assert got[0] < last


@pytest.mark.slow
def test_mint_is_reentrant_from_a_signal_handler() -> None:
    minter = Minter(node=1)
    from_handler: list[str] = []

    inside: list[int] = []

    def handler(number: int, frame: object) -> None:
        if inside:
            return  # it would note its ids before the one that it interrupts has noted older ones
        inside.append(number)
        from_handler.append(minter.mint())
        from_handler.extend(minter.mint_many(3))
        inside.clear()

    stop = threading.Event()

    def pester() -> None:
        while not stop.is_set():
            signal.raise_signal(signal.SIGUSR1)

    before = signal.signal(signal.SIGUSR1, handler)
    interval = sys.getswitchinterval()
    sys.setswitchinterval(0.0005)  # each signal needs a thread switch
    thread = threading.Thread(target=pester)
    thread.start()
    try:
        ids: list[str] = []
        while len(from_handler) < 400:
            ids += [minter.mint() for _ in range(10)]
            ids += minter.mint_many(10)
    finally:
        stop.set()
        thread.join()
        sys.setswitchinterval(interval)
        signal.signal(signal.SIGUSR1, before)
    assert rising(ids)
    assert rising(from_handler)
    assert len({*ids, *from_handler}) == len(ids) + len(from_handler)


def test_reentrant_mint_during_encoding_keeps_ids_increasing_and_unique(monkeypatch: pytest.MonkeyPatch) -> None:
    minter = Minter(node=1, clock_ms=lambda: NOW_MS)
    ids: list[str] = []
    encode = base62.encode

    def interrupted(number: int) -> str:
        monkeypatch.setattr(base62, "encode", encode)
        ids.append(minter.mint())
        return encode(number)

    monkeypatch.setattr(base62, "encode", interrupted)
    outer = minter.mint()
    ids += [minter.mint() for _ in range(5_000)]
    assert rising(ids)
    assert outer not in ids
