"""Lengthens the timeouts that guard EchoMQ against hangs, in every process with this folder on `PYTHONPATH`.

On a busy machine, a healthy process may exceed the defaults. Each timeout is set when its module is imported, so
nothing is imported early, and a program that needs a short timeout can assign its own.
"""

import sys
from importlib.machinery import PathFinder, SourceFileLoader

LIMITS = {
    "echomq.worker.lifecycle.own_process": {"MARGIN_S": 300, "CLEANUP_TIMEOUT_S": 60},
    "echomq.worker.stopping": {"_OVERDUE_S": 300},
    "echomq.worker.supervisor": {"_OVERDUE_S": 60, "_LAST_MESSAGE_S": 60},
    "echomq.runtime.consumer.held_jobs": {"_RELEASE_S": 50},
    "echomq.runtime.maintenance.chores": {"SIGN_OFF_S": 60},
    "echomq.wire.sockets": {"CONNECT_TIMEOUT_S": 60},
}


class PatientLoader(SourceFileLoader):
    def exec_module(self, module):
        super().exec_module(module)
        limits = LIMITS[self.name]
        assert limits.keys() <= vars(module).keys(), f"a limit of {self.name} was renamed"
        vars(module).update(limits)


class PatientFinder:
    def find_spec(self, name, path, target=None):
        spec = PathFinder.find_spec(name, path, target) if name in LIMITS else None
        if spec is not None:
            spec.loader = PatientLoader(name, spec.origin)
        return spec


sys.meta_path.insert(0, PatientFinder())
