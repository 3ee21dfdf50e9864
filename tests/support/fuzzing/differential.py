"""The differential test of the native module, as long as you like.

    python -m support.fuzzing.differential [SEQUENCES] [--server KIND] [--seed N]

Hypothesis drives random sequences of calls, hostile ones among them, on both wires of one server whose clock is set
(support/fuzzing/compare_wires.py), and shrinks the first that is not the same on both. It prints how many were run.
"""

from __future__ import annotations

import argparse
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from random import Random

from hypothesis import HealthCheck, given, seed, settings
from hypothesis import strategies as st

from support.fuzzing.compare_wires import Step, Tick, WireComparison
from support.fuzzing.random_calls import HOUR, THEMES, CallGenerator
from support.servers import Kind

_TICKS = (1, 1, 5, 1_000, HOUR, HOUR, 26 * HOUR, -1, -HOUR)


def step(number: int, theme: str, hostile: bool) -> Step | None:
    """Turn a number into a call or a clock tick. Low numbers give None, so that irrelevant steps shrink away."""
    if number < 2**16:
        return None
    choose = Random(number).choice
    return (
        Tick(choose(_TICKS))
        if choose(range(12)) == 0
        else CallGenerator(choose, hostile=hostile, theme=theme).next_call()
    )


def steps(theme: str, hostile: bool) -> st.SearchStrategy[Step | None]:
    """Draw one number per step, because drawing each argument would dominate the run time.

    It is drawn as bytes, which Hypothesis spreads evenly, whereas its integers are mostly small.
    """
    return st.binary(min_size=3, max_size=3).map(lambda drawn: step(int.from_bytes(drawn, "big"), theme, hostile))


sequences = st.sampled_from([(theme, hostile) for hostile in (False, True, True) for theme in THEMES]).flatmap(
    lambda kind: st.lists(steps(*kind), min_size=20, max_size=80)
)
"""Sequences are long because interesting states take several calls to reach."""


def compare(
    wires: WireComparison, count: int, *, number: int | None = None, on_progress: Callable[[int], None] | None = None
) -> int:
    """Run `count` sequences and return how many ran. Raise if the native commands and the scripts differ."""
    played = 0

    @settings(
        max_examples=count,
        deadline=None,
        database=None,
        derandomize=False,
        suppress_health_check=list(HealthCheck),
        print_blob=False,
    )
    @given(sequences)
    def play(sequence: list[Step | None]) -> None:
        nonlocal played
        wires.play([step for step in sequence if step])
        played += 1
        if on_progress:
            on_progress(played)

    (seed(number)(play) if number is not None else play)()
    return played


def main() -> None:
    parser = argparse.ArgumentParser(prog="support.fuzzing.differential", description=__doc__)
    parser.add_argument("sequences", nargs="?", type=int, default=10_000)
    parser.add_argument("--server", type=Kind, default=Kind.VALKEY)
    parser.add_argument("--seed", type=int)
    parser.add_argument("--module", type=Path)
    chosen = parser.parse_args()
    began = time.monotonic()

    def on_progress(played: int) -> None:
        if played % 1_000 == 0:
            print(f"{played:,} sequences, {wires.steps:,} calls, {time.monotonic() - began:.0f} s", flush=True)

    with (
        tempfile.TemporaryDirectory() as folder,
        WireComparison(chosen.server, Path(folder), chosen.module or True) as wires,
    ):
        played = compare(wires, chosen.sequences, number=chosen.seed, on_progress=on_progress)
    print(
        f"{played:,} sequences on {chosen.server} without a difference: {wires.steps:,} calls, of which "
        f"{wires.refused:,} were refused and {wires.left:,} left to the script, in {time.monotonic() - began:.0f} s"
    )


if __name__ == "__main__":
    main()
