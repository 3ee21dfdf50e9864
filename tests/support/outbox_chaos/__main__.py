"""Injects the faults, and checks the outcome of each transaction."""

from __future__ import annotations

import argparse
import os
import random
import shutil
import subprocess
import sys
import tempfile
import time
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

from support.chaos import leftovers
from support.deployments.nodes import Deployment
from support.outbox_chaos.common import SENDERS, account_of, is_rolled_back, noted
from support.postgres import Database, Postgres
from support.servers import wait_until

FAULTS = ("sender", "worker", "PostgreSQL", "server")
PER_FAULT = 100
"""The number of transactions between faults."""
LIMIT_S = 90
"""How long any one step may take."""


class Child:
    """A sender or worker process, which is killed when this process exits."""

    def __init__(self, run: Run, program: str) -> None:
        self._run, self._program = run, program
        self.start()

    def start(self) -> None:
        run = self._run
        settings = {"ECHOMQ_URL": run.servers.url, "DATABASE_URL": run.database.url, "DATABASE": run.database.name}
        settings |= {"PGHOST": str(run.database.postgres.folder), "PYTHONPATH": os.pathsep.join(sys.path)}
        with (run.folder / "log").open("ab") as log:
            self.process = subprocess.Popen(
                [sys.executable, "-c", self._program],
                env=os.environ | settings,
                cwd=run.folder,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                process_group=run.servers.process_group,
            )

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()


class Run:
    def __init__(self, stack: ExitStack, kind: str, folder: Path) -> None:
        self.folder = folder
        self.servers = stack.enter_context(Deployment(options=["--appendonly", "yes"]))
        self.database: Database = stack.enter_context(Postgres()).create_database()
        for table in ("orders", "effects"):
            self.database.sql(f"create table {table} (number int)")
        self.allow(0)
        module = f"support.outbox_chaos.{kind}_app"
        assert Child(self, f"import {module} as app; app.create_tables()").process.wait(LIMIT_S) == 0
        sending = [f"import {module} as app; app.main({place})" for place in range(SENDERS)]
        self.senders = [Child(self, program) for program in sending]
        working = f"import echomq, {module} as app; echomq.Worker(app.mq, lease=2).run()"
        self.workers = [Child(self, working) for _ in range(2)]
        for child in (*self.senders, *self.workers):
            stack.callback(child.kill)

    def allow(self, transactions: int) -> None:
        """Let the senders continue until they have begun this many transactions."""
        (self.folder / "next").write_text(str(transactions))
        (self.folder / "next").replace(self.folder / "allowed")

    def wait_for(self, name: str, count: int) -> None:
        def reached() -> bool:
            ended = [child.process.args for child in (*self.senders, *self.workers) if child.process.poll() is not None]
            assert not ended, f"ended by itself: {ended}"
            return len(noted(self.folder / name)) >= count

        wait_until(reached, seconds=LIMIT_S, what=f"{count} lines in {name}")

    def inject(self, fault: str, chance: random.Random) -> None:
        if fault == "PostgreSQL":
            end, start = self.database.postgres.crash, self.database.postgres.start
        elif fault == "server":
            end, start = self.servers.nodes[0].kill9, self.servers.nodes[0].start
        else:
            child = chance.choice(self.senders if fault == "sender" else self.workers)
            end, start = child.kill, child.start
        end()
        time.sleep(chance.uniform(0, 0.5))  # the length of the fault
        start()

    def is_over(self) -> bool:
        open_transactions = "select 1 from pg_stat_activity where backend_xid is not null and datname = %s"
        waiting = self.database.sql(open_transactions, self.database.name) or self.database.sql("table echomq_outbox")
        return not waiting and not leftovers.unfinished(self.servers)

    def count(self) -> tuple[dict[str, int], dict[str, list[object]]]:
        """Return the run's statistics and its violations."""
        committed = {number for (number,) in self.database.sql("table orders")}
        effects = Counter(number for (number,) in self.database.sql("table effects"))
        began, runs = noted(self.folder / "began"), Counter(noted(self.folder / "ran"))
        rolled_back = set(filter(is_rolled_back, began))
        figures = {
            "transactions": len(began),
            "committed": len(committed),
            "rolled back": len(rolled_back),
            "cut short by a fault": len(set(began) - committed - rolled_back),
            "runs": runs.total(),
            "effects": effects.total(),
        }
        return figures, {
            "committed, but never ran": sorted(committed - runs.keys()),
            "ran, but not committed": sorted(runs.keys() - committed),
            "committed, though rolled back": sorted(committed & rolled_back),
            "effect not exactly once": sorted(each for each in committed | effects.keys() if effects[each] != 1),
            "out of order": overtaken(list(runs)),
            "dead": list(leftovers.dead_jobs(self.servers).items()),
            "audit": list(leftovers.audit_findings(self.servers)),
        }


def overtaken(first_runs: list[int]) -> list[object]:
    """Return the jobs that first ran after a later job of their ordered lane."""
    newest, found = dict[int, int](), list[object]()
    for number in first_runs:
        if (account := account_of(number)) is not None:
            if number < newest.get(account, 0):
                found.append(number)
            newest[account] = max(number, newest.get(account, 0))
    return found


def main() -> int:
    parser = argparse.ArgumentParser()
    parser.add_argument("kind", choices=["blocking", "awaited", "django"])
    parser.add_argument("--transactions", type=int, default=5_000)
    parser.add_argument("--seed", type=int, default=random.randrange(1_000_000))
    given = parser.parse_args()
    chance, folder = random.Random(given.seed), Path(tempfile.mkdtemp(prefix="emq-outbox-"))
    print(f"seed {given.seed}; if it fails, the log stays in {folder}", flush=True)
    rounds = max(1, given.transactions // (PER_FAULT * len(FAULTS)))
    faults = [fault for _ in range(rounds) for fault in chance.sample(FAULTS, len(FAULTS))]
    step = given.transactions // len(faults)
    with ExitStack() as stack:
        run = Run(stack, given.kind, folder)
        run.allow(3)
        run.wait_for("ran", 2)  # all processes have started
        for place, fault in enumerate(faults):
            run.allow((place + 1) * step)
            run.wait_for("began", place * step + chance.randint(step // 4, step * 3 // 4))
            run.inject(fault, chance)
        run.allow(given.transactions)
        run.wait_for("began", given.transactions)
        for place in range(SENDERS):
            (folder / f"idle{place}").unlink(missing_ok=True)
            run.wait_for(f"idle{place}", 1)
        wait_until(run.is_over, seconds=LIMIT_S, what="the outbox and the queue are empty")
        figures, wrong = run.count()
    print("killed:", ", ".join(f"{fault} {count}" for fault, count in sorted(Counter(faults).items())))
    print(", ".join(f"{name} {count}" for name, count in figures.items()))
    for name, cases in wrong.items():
        print(f"{name}: {len(cases)}", *cases[:10])
    if any(wrong.values()):
        return 1
    shutil.rmtree(folder)
    return 0


if __name__ == "__main__":
    sys.exit(main())
