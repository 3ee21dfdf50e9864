"""Lets the workers in pytest's process fork their job processes, which saves each one half a second of imports.

The template is that of `--preload`, but it has imported only EchoMQ, so each fork still imports the app itself.
"""

from __future__ import annotations

import gc
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from importlib import import_module

from echomq.app.processes import process_link
from echomq.app.processes.template import Template


@contextmanager
def job_template() -> Iterator[Template]:
    """Start a template from a fresh interpreter, so that it shares nothing with pytest. Linux only.

    The template exits once its handle is closed, which also happens if pytest is killed.
    """
    ours, theirs = socket.socketpair()
    with ours, theirs:
        subprocess.run([sys.executable, "-P", __file__, str(theirs.fileno())], pass_fds=[theirs.fileno()], check=True)
        _, (requests,), _, _ = socket.recv_fds(ours, 1, 1)
    with closing(Template(socket.socket(fileno=requests))) as template:
        yield template


def main() -> None:
    """Fork a template, send its handle through the socket that the argument names, and leave it running."""
    from echomq.app.processes.template_process import fork_template

    for name in ("echomq.app.execution.dispatcher", "echomq.app.echomq", "echomq.app.worker.job_process"):
        import_module(name)
    gc.freeze()
    template = fork_template(process_link.run_forked)
    with socket.socket(fileno=int(sys.argv[1])) as to_pytest, template._requests as requests:
        socket.send_fds(to_pytest, [b"."], [requests.fileno()])


if __name__ == "__main__":
    main()
