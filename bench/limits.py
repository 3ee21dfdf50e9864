"""Whether lanes get their rate and no more, what they cost other jobs and the server, and what they leave behind.

    python bench/limits.py [rates | cost]

Workers are processes that run 50 empty coroutines at a time, without results or log lines. Rates are judged by the
server's times of the claims. Exits with 1 if a goal is missed.
"""

from __future__ import annotations

import json
import logging
import random
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import mean, median, quantiles

from _server import Server
from size import processor_ms

sys.path.insert(0, str(Path(__file__).resolve().parent.parent / "tests"))

from echomq import EchoMQ, Worker
from echomq.protocol.views import queue_view
from support.claim_times import ClaimTimes

QUEUE = "main"
STARTS, PERIOD_MS = 5, 1_000
PERIODS = 12
"""How many periods a full lane has jobs for."""
FULL, BESIDE, FEW, MANY = 1_000, 100, 100, 200_000
PROBES = 300
ROUNDS, ROUND_JOBS, SPARE_JOBS = 5, 3_000, 40_000

LEAST_SHARE, MOST_LATER_MS, MOST_COST = 0.95, 1.0, 1.5
LANE_KEYS = ("g:*", "ring*", "resting", "paused", "glimit", "gactive", "gweight", "lanes*", "turn:*")


class Bench:
    """The app, for the sender and the workers. `noted` has what a worker's jobs saw, by lane."""

    def __init__(self, url: str) -> None:
        self.mq = mq = EchoMQ(url, default_queue=QUEUE)
        self.queue = mq.queue(QUEUE)
        self.noted: defaultdict[str, list[float]] = defaultdict(list)
        claim_times = ClaimTimes()

        @mq.job(name="paced", lane_by="shop", lane_rate=f"{STARTS}/{PERIOD_MS}ms", result_ttl=0)
        async def paced(shop: str) -> None:
            self.noted[shop].append(claim_times.of_current_job_ms())

        @mq.job(name="probe", lane="other", result_ttl=0)
        async def probe(phase: str, sent: float) -> None:
            self.noted[phase].append((time.time() - sent) * 1_000)

        @mq.job(name="resting", lane="each", lane_by="shop", lane_limit=2, lane_rate="1/1ms", result_ttl=0)
        async def resting(shop: int) -> None:
            """Each claim spends the rate, so the lane rests and opens once a job."""

        self.paced, self.probe, self.resting = paced, probe, resting

    def completed(self) -> int:
        return self.mq.run(queue_view.queue(QUEUE)).completed

    def wait_for(self, completed: int) -> None:
        wait_until(lambda: self.completed() >= completed, f"{completed:,} completed jobs")

    def fill(self, prefix: str, lanes: int) -> int:
        """Let so many full lanes begin together. Return what `completed` will be at their end."""
        before, each = self.completed(), STARTS * PERIODS
        self.queue.pause()
        self.mq.enqueue_many(self.paced.s(f"{prefix}{n}") for n in range(lanes) for _ in range(each))
        self.queue.resume()
        return before + lanes * each

    def send_probes(self, phase: str) -> None:
        before = self.completed()
        for _ in range(PROBES):
            time.sleep(random.uniform(0.005, 0.035))  # at any point of the lanes' period
            self.probe.enqueue(phase, time.time())
        self.wait_for(before + PROBES)


def wait_until(condition: Callable[[], object], what: str) -> None:
    end = time.monotonic() + 120
    while not condition():
        if time.monotonic() > end:
            raise SystemExit(f"waited two minutes for {what}")
        time.sleep(0.1)


def serve(url: str, path: str) -> None:
    logging.basicConfig(level=logging.ERROR)
    bench = Bench(url)
    Worker(bench.mq, concurrency=50).run()
    Path(path).write_text(json.dumps(bench.noted))


@contextmanager
def working(workers: int) -> Iterator[tuple[Server, Bench]]:
    """Run a server and workers. Afterwards the bench's `noted` has what all of them saw."""
    with Server() as server, tempfile.TemporaryDirectory() as folder:
        bench, paths = Bench(server.url), [Path(folder, str(n)) for n in range(workers)]
        with bench.mq, ExitStack() as stack:
            for path in paths:
                worker = stack.enter_context(subprocess.Popen([sys.executable, __file__, "serve", server.url, path]))
                stack.callback(worker.terminate)
            wait_until(lambda: len(bench.mq.inspect.workers()) == workers, "the workers")
            yield server, bench
        for path in paths:
            for lane, values in json.loads(path.read_text()).items():
                bench.noted[lane] += values


def verdict(met: bool, text: str) -> bool:
    print(f"{'met   ' if met else 'MISSED'}  {text}", flush=True)
    return met


def spans_ms(claims: list[float]) -> list[float]:
    """The time from each claim of a lane to the one that had to wait for it."""
    claims = sorted(claims)
    return [later - first for first, later in zip(claims, claims[STARTS:], strict=False)]


def rates() -> list[bool]:
    with working(3) as (server, bench):
        bench.send_probes("idle")
        end = bench.fill("beside ", BESIDE)
        bench.send_probes("busy")
        bench.wait_for(end + PROBES)
        end = bench.fill("full ", FULL)
        before_ms = processor_ms(server.pid)
        bench.wait_for(end)
        server_us = 1_000 * (processor_ms(server.pid) - before_ms) / (FULL * STARTS * PERIODS)
        time.sleep(1.5 * PERIOD_MS / 1_000)  # the last window, and the timer that ends its rests
        left = [key for each in LANE_KEYS for key in server.client().execute("KEYS", f"emq:{{{QUEUE}}}:{each}")]
    idle, busy = bench.noted.pop("idle"), bench.noted.pop("busy")
    shortest = min(min(spans_ms(claims)) for claims in bench.noted.values())
    # Not the first period, in which the lanes begin, nor the last two, in which some have ended.
    steady = [span for n in range(FULL) for span in spans_ms(bench.noted[f"full {n}"])[STARTS : -2 * STARTS]]
    share = PERIOD_MS / mean(steady)
    waits = [f"{median(each):.1f} ms (19 in 20 within {quantiles(each, n=20)[-1]:.1f})" for each in (busy, idle)]
    return [
        verdict(
            share >= LEAST_SHARE,
            f"{FULL:,} full lanes get {share:.1%} of their rate, at {server_us:.0f} µs of the server a job; "
            f"goal {LEAST_SHARE:.0%}",
        ),
        verdict(
            shortest >= PERIOD_MS, f"{STARTS + 1} claims of a lane span {shortest:,} ms or more; goal {PERIOD_MS:,}"
        ),
        verdict(
            median(busy) <= median(idle) + MOST_LATER_MS,
            f"beside {BESIDE} full lanes a job starts after {waits[0]}, on an idle queue after {waits[1]}; "
            f"goal: the median at most {MOST_LATER_MS:g} ms later",
        ),
        verdict(not left, f"the lanes leave {len(left):,} keys; goal 0" + "".join(f" {key!r}" for key in left[:5])),
    ]


def one_round(server: Server, bench: Bench) -> tuple[float, float]:
    """Let the worker run some jobs. Return the server's µs and commands for each."""

    def counters() -> tuple[int, float, int]:
        return bench.completed(), processor_ms(server.pid), sum(server.client().calls().values())

    before = counters()
    bench.queue.resume()
    bench.wait_for(before[0] + ROUND_JOBS)
    bench.queue.pause()
    jobs, ms, commands = (after - first for after, first in zip(counters(), before, strict=True))
    return 1_000 * ms / jobs, commands / jobs


def cost() -> list[bool]:
    with working(1) as few, working(1) as many:
        for (_, bench), lanes in ((few, FEW), (many, MANY)):
            bench.queue.pause()
            # The lanes that are served first get more jobs, so that on neither server a measured job is a lane's last.
            bench.mq.enqueue_many(bench.resting.s(n % lanes) for n in (*range(lanes), *range(SPARE_JOBS)))
        rounds = [(one_round(*few), one_round(*many)) for _ in range(1 + ROUNDS)][1:]  # in turn, as the machine drifts
    ratio = median(at_many[0] / at_few[0] for at_few, at_many in rounds)
    at_few, at_many = (
        f"{median(us for us, _ in side):.0f} µs ({median(commands for _, commands in side):.0f} commands)"
        for side in zip(*rounds, strict=True)
    )
    text = f"a job costs the server {at_many} at {MANY:,} limited lanes, {at_few} at {FEW}: {ratio:.2f} times"
    return [verdict(ratio <= MOST_COST, f"{text}; goal {MOST_COST:g}")]


def main(names: list[str]) -> int:
    parts = {"rates": rates, "cost": cost}
    if not parts.keys() >= set(names):
        raise SystemExit(f"give rates, cost or nothing, not {' '.join(names)}")
    logging.getLogger("echomq").setLevel(logging.ERROR)
    met = [each for name in names or parts for each in parts[name]()]
    return 0 if all(met) else 1


if __name__ == "__main__":
    if sys.argv[1:2] == ["serve"]:
        serve(*sys.argv[2:])
    else:
        sys.exit(main(sys.argv[1:]))
