"""A real nginx on loopback, with its default settings and a bare `proxy_pass`."""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from support.examples import ROOT
from support.servers import free_port, wait_until

_CONFIGURATION = """
daemon off;
master_process off;
pid nginx.pid;
events {}
http {
    access_log access.log;
    client_body_temp_path temp;
    proxy_temp_path temp;
    fastcgi_temp_path temp;
    uwsgi_temp_path temp;
    scgi_temp_path temp;
    server {
        listen 127.0.0.1:%d;
        location / { proxy_pass http://127.0.0.1:%d; }
    }
}
"""


def wait_for_port(port: int, process: subprocess.Popen[bytes]) -> None:
    def listens() -> bool:
        assert process.poll() is None, f"{process.args} has exited"
        with socket.socket() as client:
            return client.connect_ex(("127.0.0.1", port)) == 0

    wait_until(listens)


@contextmanager
def nginx(folder: Path, upstream_port: int) -> Iterator[str]:
    """Yield the proxy's URL. It writes `access.log` into the folder."""
    program = shutil.which("nginx", path=f"{ROOT / 'build/nginx/usr/sbin'}{os.pathsep}{os.environ['PATH']}")
    if program is None:
        pytest.skip("nginx is not installed: `sh .ci/packages` fetches it")
    port = free_port()
    (folder / "nginx.conf").write_text(_CONFIGURATION % (port, upstream_port))
    with subprocess.Popen([program, "-e", "stderr", "-p", folder, "-c", "nginx.conf"]) as process:
        try:
            wait_for_port(port, process)
            yield f"http://127.0.0.1:{port}"
        finally:
            process.kill()
