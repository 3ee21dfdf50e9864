"""Chooses the SSL context for a connect. For the errors of a TLS connect, see `tls_errors.py`.

Files that the URL names are read for every connect, so that they can be renewed. Parsing the system's authorities takes
tens of milliseconds, so connects that need nothing else share a context.
"""

from __future__ import annotations

import os
import ssl
import time
from pathlib import Path
from typing import Final, NamedTuple

from echomq.identity.errors import InvalidInputError
from echomq.wire.url import TLS

_SHARED_S: Final = 60.0
"""How long a context is shared. This covers changes that `stat` doesn't show, as in Windows's certificate store."""
_RENEWAL_S: Final = 10.0
"""How long a renewal may take. The outage must end, because a step waits for as long as it lasts."""
_VARIABLES: Final = ("SSL_CERT_FILE", "SSL_CERT_DIR", "SSLKEYLOGFILE")


class RenewalError(OSError):
    """Certificate files that loaded before no longer do, probably because they are being replaced."""


class _Shared(NamedTuple):
    context: ssl.SSLContext
    state: object
    expires_at: float


_shared: Final[dict[TLS, _Shared]] = {}
_unusable_since: Final[dict[TLS, float | None]] = {}
"""For the options whose files have loaded before: since when they no longer do, or None if they still do."""


def context_for(tls: TLS) -> ssl.SSLContext:
    """Return the context, which the caller must not change.

    Raises `InvalidInputError` if a file cannot be used. If the file could be used before, this first raises
    `RenewalError` for `_RENEWAL_S`, which counts as an outage like any other `OSError`.
    """
    # gevent and truststore replace the class. Their contexts are not shared: truststore changes one in each handshake.
    if not (tls.ca_certs or tls.ca_path or tls.ca_data or tls.certfile) and ssl.SSLContext.__module__ == "ssl":
        return _with_system_authorities(tls)
    try:
        context = tls.context()
    except InvalidInputError as error:
        if tls in _unusable_since:
            since = _unusable_since[tls] = _unusable_since[tls] or time.monotonic()
            if time.monotonic() < since + _RENEWAL_S:
                raise RenewalError(str(error)) from error
        raise
    _unusable_since[tls] = None
    return context


def _with_system_authorities(tls: TLS) -> ssl.SSLContext:
    paths, now = ssl.get_default_verify_paths(), time.monotonic()
    files = [_file_state(path) for path in (paths.cafile, paths.capath) if path]
    # A forked child builds its own context, because another thread may have held one of its locks at the fork.
    state = files, [os.environ.get(name) for name in _VARIABLES], os.getpid()
    shared = _shared.get(tls)
    if shared is None or shared.state != state or now >= shared.expires_at:
        shared = _shared[tls] = _Shared(tls.context(), state, now + _SHARED_S)
    return shared.context


def _file_state(path: str) -> tuple[int, ...]:
    found = Path(path).stat()
    return found.st_ino, found.st_size, found.st_mtime_ns, found.st_ctime_ns
