"""Lengthens the limits with which EchoMQ ends a hang, in every process that has this folder on `PYTHONPATH`.

On a busy machine, a sound process may take longer than they allow. A limit is set when its module is imported, so
nothing is imported early, and a program that needs a short limit can assign its own.
"""

import sys
from importlib.machinery import PathFinder, SourceFileLoader

LIMITS = {
    "echomq.app.worker.own_process": {"MARGIN_S": 300, "CLEANUP_TIMEOUT_S": 60},
    "echomq.app.worker.supervisor": {"_OVERDUE_S": 60, "_LAST_MESSAGE_S": 60},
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
