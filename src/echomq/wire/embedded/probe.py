"""A minimal client that checks whether a server is up or still loading, before there is a connector."""

from __future__ import annotations

import enum
import errno

from echomq.protocol.errors import Refusal
from echomq.wire.resp import Answer, ErrorReply, pack_words, reader
from echomq.wire.sockets import open_socket, receive
from echomq.wire.url import Target

_ANSWER_S = 1.0


class ServerAnswer(enum.Enum):
    """The result of sending PING to a server's socket."""

    ABSENT = "absent"
    """Nothing is listening."""
    SILENT = "silent"
    """Something is listening, but did not reply in time."""
    LOADING = "loading"
    """The server is loading its data."""
    UP = "up"


def ask(path: str, *words: str, timeout_s: float = _ANSWER_S) -> Answer:
    """Send a command and return its reply. Raises `OSError` on failure or timeout."""
    with open_socket(Target(path=path), None, timeout_s) as peer:
        peer.sendall(pack_words(words))
        return receive(peer, reader())


def ping(path: str) -> ServerAnswer:
    try:
        answer = ask(path, "PING")
    except TimeoutError, BlockingIOError:  # `BlockingIOError` means that the server's accept queue is full
        return ServerAnswer.SILENT
    except OSError as error:
        if error.errno in (errno.EMFILE, errno.ENFILE):
            raise  # this process has no free file descriptors, which says nothing about the server
        return ServerAnswer.ABSENT
    is_loading = isinstance(answer, ErrorReply) and answer.refusal is Refusal.LOADING
    return ServerAnswer.LOADING if is_loading else ServerAnswer.UP
