"""A server at a distance: `relay.c` delays all that passes between it and its clients."""

from __future__ import annotations

import os
import socket
import statistics
import subprocess
import time
from collections.abc import Generator
from contextlib import contextmanager

from environments import relay


@contextmanager
def relayed(port: int, round_trip_ms: float) -> Generator[int]:
    """A free port of the loopback that leads to `port`, with so much more time for each round trip."""
    with socket.create_server(("127.0.0.1", 0), backlog=512) as listening:
        far = listening.getsockname()[1]
        numbers = (listening.fileno(), port, int(round_trip_ms * 1e6 / 2), os.getpid())
        process = subprocess.Popen([relay(), *map(str, numbers)], pass_fds=[listening.fileno()])
    try:
        yield far
    finally:
        process.kill()
        process.wait()


def ping_ms(port: int) -> float:
    """The median time of a PING."""
    took = []
    with socket.create_connection(("127.0.0.1", port), timeout=10) as connection, connection.makefile("rb") as answers:
        for _ in range(25):
            began = time.perf_counter()
            connection.sendall(b"PING\r\n")
            if answers.readline() != b"+PONG\r\n":
                raise RuntimeError("the server does not answer through the relay")
            took.append(time.perf_counter() - began)
    return statistics.median(took) * 1_000
