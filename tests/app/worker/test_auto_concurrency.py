"""The rule of `concurrency="auto"`, in seeded simulations."""

from __future__ import annotations

from statistics import mean

import pytest

from support.auto_simulation import Jobs, Simulation

LENGTHS: dict[str, Jobs] = {
    "equal": lambda random, _: ("call", random.uniform(0.49, 0.51)),
    "exponential": lambda random, _: ("call", random.expovariate(2)),
    "one long in twenty": lambda random, _: ("call", 8.0 if random.random() < 0.05 else 0.1),
    "a long and a short function": lambda random, _: ("long", 8.0) if random.random() < 0.05 else ("short", 0.1),
    "twenty functions": lambda random, _: (f"call {(n := random.randint(1, 20))}", random.expovariate(20 / n)),
}
EQUAL = LENGTHS["equal"]
SEEDS = [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in (1, 2))]


@pytest.mark.parametrize("most", [200, 50])
def test_slots_grow_to_the_maximum_while_jobs_keep_their_time(most: int) -> None:
    run = Simulation(EQUAL, most=most).run(15)
    assert (run.slots()[0], max(run.slots()), run.slots()[-1]) == (10, most, most)


@pytest.mark.parametrize("seed", SEEDS)
def test_a_service_with_30_places_is_fully_used_by_at_most_45_jobs(seed: int) -> None:
    run = Simulation(EQUAL, seed, places=30).run(120)
    assert run.share_used(since=10) > 0.9
    assert max(run.slots()) <= 45


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("lengths", LENGTHS)
def test_mixed_job_lengths_neither_starve_nor_overload_a_service(lengths: str, seed: int) -> None:
    run = Simulation(LENGTHS[lengths], seed, places=30).run(400)
    assert run.share_used(since=100) > 0.75
    assert mean(run.slots(since=100)) < 45


@pytest.mark.slow
@pytest.mark.parametrize(("start_gap_s", "seed"), [(0, 1), (40, 0)])
@pytest.mark.parametrize("lengths", ["equal", "exponential", "one long in twenty"])
def test_four_workers_that_share_a_service_do_not_outbid_each_other(lengths: str, start_gap_s: int, seed: int) -> None:
    run = Simulation(LENGTHS[lengths], seed, places=60, workers=4, start_gap_s=start_gap_s).run(1_200)
    assert run.share_used(since=600) > 0.9
    assert mean(run.slots(since=600)) < 150  # of 800


def test_quick_jobs_beside_slow_ones_neither_stop_the_growth_nor_hide_an_overload() -> None:
    run = Simulation(lambda random, _: ("slow", random.uniform(2, 4)), places=40, trickle=30).run(150)
    assert run.share_used(since=80) > 0.85
    assert max(run.slots()) < 80


def test_a_backlog_of_another_slower_function_is_not_taken_for_a_slowdown() -> None:
    run = Simulation(lambda _, now: ("quick", 0.5) if now < 15 else ("slow", 3.0), most=60).run(40)
    assert set(run.slots(since=15)) == {60}


def test_slots_shrink_when_the_service_loses_places() -> None:
    run = Simulation(EQUAL, most=100).run(15)
    assert run.slots()[-1] == 100
    run.places = 15
    assert run.run(40).slots()[-1] <= 22


def test_slots_grow_again_after_the_jobs_themselves_have_become_slower() -> None:
    run = Simulation(lambda _, now: ("call", 0.2 if now < 10 else 0.6), most=40).run(100)
    assert (run.slots(until=10)[-1], min(run.slots(since=10)), run.slots()[-1]) == (40, 10, 40)


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("workers", [1, 2])
def test_a_service_that_refuses_jobs_costs_few_attempts(workers: int, seed: int) -> None:
    run = Simulation(EQUAL, seed, places=30, refuses=True, workers=workers).run(300)
    assert run.share_used(since=60) > 0.8
    assert 0 < run.failures < 70 * workers  # of about 16,000 jobs


def test_an_outage_takes_the_slots_back_to_ten_and_they_recover_after_it() -> None:
    run = Simulation(EQUAL, most=40, failing=lambda now: 15 < now < 40).run(150)
    assert (run.slots(until=15)[-1], run.slots(until=40)[-1], run.slots()[-1]) == (40, 10, 40)


@pytest.mark.parametrize("seed", SEEDS)
def test_a_steady_share_of_failures_does_not_stop_the_growth(seed: int) -> None:
    run = Simulation(EQUAL, seed, most=60, failing=lambda _: 0.05).run(100)
    assert mean(run.slots(since=30)) > 50


@pytest.mark.parametrize(
    "case",
    [{"arrivals": lambda _: 10}, {"processor_s": 0.1}, {"failing": lambda _: 0.5}],
    ids=["no backlog", "a busy processor", "half of the jobs fail"],
)
def test_slots_stay_at_ten_if_more_would_not_help(case: dict[str, object]) -> None:
    assert set(Simulation(EQUAL, **case).run(60).slots()) == {10}


def test_a_worker_that_keeps_up_with_a_steady_load_keeps_its_slots() -> None:
    run = Simulation(EQUAL, arrivals=lambda _: 60).run(400)
    assert 30 < min(run.slots(since=40)) <= max(run.slots()) < 120


def test_an_idle_worker_returns_to_ten() -> None:
    run = Simulation(EQUAL, arrivals=lambda now: 100 if now < 20 else 0).run(40)
    assert (max(run.slots()) > 50, run.slots()[-1]) == (True, 10)


def test_a_small_rise_in_the_failures_of_short_jobs_is_noticed() -> None:
    run = Simulation(lambda _, __: ("call", 0.005), most=20, failing=lambda now: 0.15 * (now > 1)).run(1.5)
    assert (run.slots(until=1)[-1], run.slots()[-1]) == (20, 10)
