"""The privileges that a few tests need. Such a test names its own, as in `@pytest.mark.privileged("root")`.

The test is skipped without the privilege. CI runs `make test` without any, and then runs the marked tests as root.
"""

from __future__ import annotations

import ctypes
import os
import shutil
import socket
import struct
import subprocess
import sys
from functools import cache

UNSHARE_PIDS = ["unshare", "--map-root-user", "--pid", "--fork", "--kill-child", "--mount-proc"]
"""The start of a command line that runs a program as PID 1 of a new namespace."""

UNSHARE_MOUNTS = ["unshare", "--map-root-user", "--mount"]
"""The start of a command line that runs a program which may mount a file system that only it sees."""

_SO_ATTACH_FILTER = 26
_DROP_ALL = ctypes.create_string_buffer(struct.pack("HBBI", 0x06, 0, 0, 0))
"""A socket filter with the one instruction `return 0`."""


def drop_incoming_packets(sock: socket.socket) -> None:
    """Attach a filter that drops every packet that a socket receives. Needs the privilege "socket filters"."""
    sock.setsockopt(socket.SOL_SOCKET, _SO_ATTACH_FILTER, struct.pack("HP", 1, ctypes.addressof(_DROP_ALL)))


def _may_filter_tcp() -> bool:
    if sys.platform != "linux":
        return False
    with socket.socket() as sock:
        try:
            drop_incoming_packets(sock)
        except PermissionError:
            return False
    return True


def _succeeds(*command: str) -> bool:
    return bool(shutil.which(command[0])) and not subprocess.run(command, capture_output=True).returncode


_PRIVILEGES = {
    "root": (lambda: os.geteuid() == 0, "needs root, to give a folder to another user"),
    "socket filters": (_may_filter_tcp, "needs Linux, and on a recent kernel CAP_NET_ADMIN, to filter a TCP socket"),
    "PID namespaces": (
        lambda: _succeeds(*UNSHARE_PIDS, "true"),
        "needs Linux, unshare, and the permission to create a PID namespace",
    ),
    "mount namespaces": (
        lambda: _succeeds(*UNSHARE_MOUNTS, "mount", "-t", "tmpfs", "none", "/tmp"),
        "needs Linux, unshare, and the permission to mount a tmpfs in a namespace",
    ),
}


@cache
def reason_to_skip(privilege: str) -> str | None:
    """Return why a test that needs `privilege` cannot run in this process, or None if it can."""
    is_granted, reason = _PRIVILEGES[privilege]
    return None if is_granted() else reason
