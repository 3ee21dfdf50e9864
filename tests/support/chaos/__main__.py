"""Runs producers and workers under random faults, then counts. Exits with 1 if anything is wrong."""

from __future__ import annotations

import argparse
import random
import shutil
import signal
import sys
import tempfile
import threading
import time
import traceback
from collections.abc import Sequence
from pathlib import Path

from echomq import EchoMQ
from echomq.wire.module_file import find_module
from support.chaos import count
from support.chaos.journal import Journal
from support.chaos.leftovers import audit_findings, dead_jobs, rows_of, unfinished
from support.chaos.nemesis import Nemesis, ProcessNemesis, ServerNemesis
from support.chaos.network import Network
from support.chaos.processes import PRODUCERS, WORKERS, AppProcess
from support.deployments.cluster import ClusterServers
from support.deployments.nodes import Deployment
from support.deployments.sentinel import SentinelServers

_SETTLE_S = 150
"""How long after the last fault everything must be done."""


def _servers(on: str, network: Network) -> Deployment:
    options = ["--appendonly", "yes", "--appendfsync", "always"]
    if module := find_module():
        options += ["--loadmodule", str(module)]
    if on == "server":
        return Deployment(options=options, proxy=network.proxy)
    kind = ClusterServers if on == "cluster" else SentinelServers
    return kind(replicas=1, options=options, down_after_ms=3000, proxy=network.proxy)


def _inject(nemeses: Sequence[Nemesis], journal: Journal, over: threading.Event, seconds: float) -> None:
    def run(nemesis: Nemesis) -> None:
        try:
            nemesis.run()
        except Exception:  # noqa: BLE001  (fails the run, but the results are still checked)
            journal.write("crashed", text=f"the nemesis: {traceback.format_exc()}")
            over.set()

    threads = [threading.Thread(target=run, args=(each,), daemon=True) for each in nemeses]
    for thread in threads:
        thread.start()
    over.wait(seconds)
    over.set()
    for thread in threads:
        thread.join()


def _settle(servers: Deployment, processes: Sequence[AppProcess], journal: Journal) -> None:
    """Wait until the producers have ended, the schedules have caught up and no job is left. Then stop the workers."""
    healed, end = time.time(), time.monotonic() + _SETTLE_S
    for each in processes:
        if each.name in PRODUCERS:
            each.end(0, seconds=end - time.monotonic())
    behind = {1, 2}  # the periods of the schedules that are frequent enough to wait for
    while True:
        if behind:
            behind -= {event.get("period") for event in journal.read() if event.get("due", 0) > healed}
        left = [f"the schedule of every {period} s" for period in behind] + unfinished(servers)
        # A callback may have been added after the keys were listed.
        left = left or count.missing_callbacks(journal.read())
        if not left or time.monotonic() > end:
            break
        time.sleep(0.3)  # polling
    for text in left:
        journal.write("stuck", text=text)
    for each in processes:
        if each.name in WORKERS:
            each.end(signal.SIGTERM)


def _run(servers: Deployment, network: Network, folder: Path, given: argparse.Namespace) -> dict[str, list[str]]:
    seed, seconds, faults = given.seed, given.minutes * 60, given.faults
    journal, over = Journal(folder), threading.Event()
    with EchoMQ(f"{servers.url}?connect_timeout=30&call_timeout=30", queues=["lanes"]) as mq:
        mq.lane("lane0", queue="lanes").limit(1)
    url = servers.url_of_all if isinstance(servers, ClusterServers) else servers.url
    if given.replicas is not None:
        url += f"?replicas={given.replicas}"
    environment = {"CHAOS_FOLDER": str(folder), "CHAOS_URL": url, "CHAOS_SEED": str(seed), "CHAOS_FAULTS": faults}
    environment["CHAOS_PRELOAD"] = "1" if given.preload else ""
    processes = [AppProcess(name, folder, environment, servers.process_group) for name in (*WORKERS, *PRODUCERS)]
    nemeses = [
        ServerNemesis(seed, journal, over, servers, network, may_leave_out=given.replicas is None),
        ProcessNemesis(seed, journal, over, processes),
    ]
    ids_collide = faults == "collisions"
    _inject([] if ids_collide else nemeses, journal, over, seconds)
    journal.write("healed")
    (folder / "healed").touch()
    _settle(servers, processes, journal)
    for text in audit_findings(servers):
        journal.write("audit", text=text)
    for job_id in {each["id"] for each in journal.read() if each["what"] == "started" and each["job"] == "load"}:
        journal.write("rows", id=job_id, rows=rows_of(folder, job_id))
    events, dead = journal.read(), dead_jobs(servers)
    print(count.summary(events))
    found = count.faults(events, dead, ids_collide=ids_collide) | count.untried(events, seconds)
    if ids_collide:
        met = count.collisions(events, dead)
        print("taken ids:", ", ".join(f"{times:,} for {way}" for way, times in met.items()))
        found["never collided"] = [way for way in ("sends", "flows", "callbacks") if seconds >= 60 and not met[way]]
    return found


def main() -> int:
    parser = argparse.ArgumentParser(prog="make chaos", description=__doc__)
    parser.add_argument("--minutes", type=float, default=10)
    parser.add_argument("--on", choices=("server", "sentinel", "cluster"), default="server")
    parser.add_argument("--faults", choices=("outages", "collisions"), default="outages")
    parser.add_argument("--preload", action="store_true", help="two of the workers fork their job processes")
    parser.add_argument("--replicas", type=int, help="the URL's `replicas`; by default it has none")
    parser.add_argument("--seed", type=int, default=random.randrange(1_000_000))
    parser.add_argument("--into", type=Path, default=Path("build/chaos"), help="where the run's folder is made")
    given = parser.parse_args()
    if not given.minutes > 0:
        parser.error(f"MINUTES={given.minutes:g} leaves no time for faults: give more than 0")
    if given.replicas and (given.on == "server" or given.replicas > 1):
        parser.error("REPLICAS=1 needs ON=sentinel or ON=cluster, where each primary has one replica")
    given.into.mkdir(parents=True, exist_ok=True)
    folder = Path(tempfile.mkdtemp(prefix=f"{given.on}-{given.seed}-", dir=given.into)).resolve()
    more = " PRELOAD=1" * given.preload + f" REPLICAS={given.replicas}" * (given.replicas is not None)
    print(f"make chaos MINUTES={given.minutes:g} ON={given.on} FAULTS={given.faults} SEED={given.seed}{more}")
    print(f"records: {folder}", flush=True)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    network = Network()
    with _servers(given.on, network) as servers:
        try:
            faults = _run(servers, network, folder, given)
        finally:
            for node in (*servers.nodes, *getattr(servers, "sentinels", ())):
                node.kill9()
                shutil.copytree(
                    node.folder, folder / f"server-{node.port}", ignore=shutil.ignore_patterns("s", "temp*")
                )
    return count.report(faults, folder / "faults.json")


if __name__ == "__main__":
    sys.exit(main())
