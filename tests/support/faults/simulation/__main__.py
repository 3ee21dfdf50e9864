"""The program that a `Simulator` starts. It imports EchoMQ once, and then answers each request in a fork."""

from __future__ import annotations

import importlib
import os
import pkgutil
import queue
import signal
import sys
import traceback
from functools import partial
from multiprocessing.connection import Connection
from types import ModuleType

from support.faults.records import Outcome, Problem
from support.faults.simulation import determinism, scheduler, threads
from support.raw import RawClient

_PROCESSOR_LIMIT_S = 20
_TIME_LIMIT_S = 300


def _import_layer(name: str) -> list[ModuleType]:
    layer = importlib.import_module(f"echomq.{name}")
    return [importlib.import_module(found.name) for found in pkgutil.walk_packages(layer.__path__, f"echomq.{name}.")]


def _load_echomq(socket_path: str) -> None:
    # EchoMQ binds some of these names when it is imported, so they are replaced first.
    scheduler.install()
    determinism.install()
    queue.SimpleQueue = threads.SimpleQueue
    for name in ("protocol", "wire", "timetables", "app", "worker"):
        _import_layer(name)
    determinism.fix_set_order(_import_layer("runtime"))
    from echomq.protocol.errors import decode_refusal
    from echomq.protocol.scripts import registered

    decode_refusal("")  # compiles its patterns, which would take a tenth of each run
    with RawClient(socket_path) as client:
        client.execute_all(("SCRIPT", "LOAD", script.source) for script in registered())


def main(socket_path: str, parent: Connection) -> None:
    signal.signal(signal.SIGINT, signal.SIG_DFL)  # Ctrl-C ends a run at once, whichever thread has the turn
    _load_echomq(socket_path)
    from support.faults.scenarios import load_scenarios
    from support.faults.timeliness.loads import LOADS
    from support.faults.timeliness.scenario import check_duties
    from support.faults.world import run

    scenarios = load_scenarios()
    parent.send(list(scenarios))
    scenarios |= {name: partial(check_duties, load) for name, load in LOADS.items()}  # these are not swept
    while True:
        try:
            request = parent.recv()
        except EOFError:
            return
        if (pid := os.fork()) == 0:
            signal.setitimer(signal.ITIMER_PROF, _PROCESSOR_LIMIT_S)
            signal.alarm(_TIME_LIMIT_S)
            try:
                parent.send(run(scenarios[request.scenario], request, socket_path))
                os._exit(0)
            finally:
                traceback.print_exc()
                os._exit(1)
        if code := os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]):
            parent.send(Outcome((Problem(f"the run crashed or hung, with exit code {code}", is_fatal=True),)))


if __name__ == "__main__":
    main(sys.argv[1], Connection(int(sys.argv[2])))
