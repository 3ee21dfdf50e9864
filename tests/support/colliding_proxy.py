"""A proxy that acts as another process with the same node: it takes a new job's id just before that job arrives."""

from __future__ import annotations

import json
import re
import socket
from collections import defaultdict

import hiredis

from echomq.protocol.keys import keys, queue_of
from support.proxy import Proxy
from support.raw import RawClient
from support.servers import Server

OTHER_STATES = ("waiting", "completed")
_ID = re.compile(rb"JOB\w{11}")
_NAME = re.compile(rb'\{"v":1,"job":("[^"]*")')


def store_other_job(client: RawClient, queue: str, job_id: str, state: str) -> None:
    """Store another job under this id: one scheduled far ahead, or a completed one of which only the result is left."""
    k = keys(queue)
    if state == "completed":
        client.execute("SET", k.subkey(job_id, "result"), '"the other result"', "EX", 3_600)
    else:
        client.execute("HSET", k.job(job_id), "state", "scheduled", "attempts", 0, "payload", "the other job")
        client.execute("ZADD", k.schedule, 2**45, job_id)


def take_id(server: Server, queue: str, job_id: str, state: str) -> None:
    with server.client() as client:
        store_other_job(client, queue, job_id, state)


class CollidingProxy(Proxy):
    def __init__(self, server: Server) -> None:
        super().__init__(server)
        self.taken: defaultdict[str, list[str]] = defaultdict(list)
        """The ids that were taken, by the name of the job that was to have them."""
        self._wanted: dict[str, tuple[str, str | None]] = {}
        self._readers: defaultdict[socket.socket, hiredis.Reader] = defaultdict(hiredis.Reader)

    def take_next_id(self, name: str, state: str, queue: str | None = None) -> None:
        """Take the id of the next job of this name that is sent to `queue`, or to any queue."""
        self._wanted[name] = state, queue

    def before_request(self, client: socket.socket, data: bytes) -> None:
        reader = self._readers[client]
        reader.feed(data)
        while command := reader.gets():
            queue, job_id = next(filter(None, map(queue_of, command)), None), None
            for word in command:  # in every verb, a job's id is the last id before its payload
                if _ID.fullmatch(word):
                    job_id = word.decode()
                elif queue and job_id and (found := _NAME.match(word)):
                    self._take_if_wanted(json.loads(found[1]), queue, job_id)

    def _take_if_wanted(self, name: str, queue: str, job_id: str) -> None:
        if name in self._wanted and self._wanted[name][1] in (None, queue):
            take_id(self.server, queue, job_id, self._wanted.pop(name)[0])
            self.taken[name].append(job_id)
