"""Templates from which tests fork job processes and programs, which saves each one half a second of imports.

They are templates like that of `--preload`, but have imported only EchoMQ, so each fork still imports the app itself.
Linux only.
"""

from __future__ import annotations

import gc
import os
import pickle
import runpy
import socket
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from importlib import import_module
from pathlib import Path
from typing import Literal

from echomq.worker.child_processes import process_link
from echomq.worker.child_processes.template import Template


@contextmanager
def start_template(kind: Literal["jobs", "programs"], environment: Mapping[str, str]) -> Iterator[Template]:
    """Start a template from a fresh interpreter, so that it shares nothing with pytest.

    The template exits once its handle is closed, which also happens if pytest is killed.
    """
    ours, theirs = socket.socketpair()
    with ours, theirs:
        words = [sys.executable, "-P", __file__, kind, str(theirs.fileno())]
        # A fork keeps what Python has found out about the template's output, so that must be pipes, as a program's is.
        pipe = subprocess.PIPE if kind == "programs" else None
        with subprocess.Popen(words, env=environment, stdout=pipe, stderr=pipe, pass_fds=[theirs.fileno()]) as starter:
            assert starter.wait() == 0, starter.stderr and starter.stderr.read()
        _, (requests,), _, _ = socket.recv_fds(ours, 1, 1)
    with closing(Template(socket.socket(fileno=requests))) as template:
        yield template


def _run_program(template: Template, fds: list[int]) -> int:
    """Run the request of a `ForkedProgram` in its fork. `fds` are the request, the stdout and the stderr."""
    template.close()
    request, *streams = fds
    with open(request, "rb") as file:  # noqa: PTH123  (a descriptor)
        words, folder, environment = pickle.load(file)
    for number, stream in enumerate(streams, 1):
        os.dup2(stream, number)
        os.close(stream)
    os.chdir(folder)
    os.environ.clear()
    os.environ.update(environment)
    sys.orig_argv[1:] = words
    if words[0] == "-m":
        sys.argv[:] = words[1:]
        sys.path.insert(0, str(Path.cwd()))
        runpy.run_module(words[1], run_name="__main__", alter_sys=True)
    else:
        sys.argv[:], script = words, Path(words[0]).resolve()
        sys.path.insert(0, str(script.parent))
        runpy.run_path(str(script), run_name="__main__")
    return 0


def main() -> None:
    """Fork a template, send its handle through the socket that the last argument names, and leave it running."""
    from echomq.worker.child_processes.template_process import fork_template

    imports = ["echomq.worker.execution.dispatcher", "echomq.api", "echomq.worker.inside_job_process.main_loop"]
    if is_for_programs := sys.argv[1] == "programs":
        imports += ["echomq.cli.program", "echomq.cli.commands.worker", "echomq.worker.worker", "uvloop"]
    for name in imports:
        import_module(name)
    gc.freeze()
    template = fork_template(_run_program if is_for_programs else process_link.run_forked)
    with socket.socket(fileno=int(sys.argv[2])) as to_pytest, template._requests as requests:
        socket.send_fds(to_pytest, [b"."], [requests.fileno()])


if __name__ == "__main__":
    main()
