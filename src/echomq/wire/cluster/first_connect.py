"""Prepares a connector's first call to a cluster: reads the slot map and checks the fence on the home node."""

from __future__ import annotations

import logging
import time
from dataclasses import replace
from typing import Final

from echomq.protocol.errors import ConnectError
from echomq.wire.cluster.known_clusters import KNOWN, key_of
from echomq.wire.cluster.slot_map import AskOnce, SlotMap
from echomq.wire.connector_options import ConnectorOptions
from echomq.wire.handshake import PERMANENT_ERRORS, FenceMovedError, NotReadyError, handshake
from echomq.wire.url import Target

_log: Final = logging.getLogger("echomq")

_MAX_MOVES: Final = 3


def open_cluster(target: Target, options: ConnectorOptions, ask_once: AskOnce) -> SlotMap:
    """Refresh and return the process's slot map for the cluster. Blocks, and raises the same errors as connecting."""
    key = key_of(target, options)
    known = KNOWN.get(key)
    slots = known or SlotMap(target, options, ask_once)
    slots.refresh(prefer=slots.last_answered)
    if known is None:
        _check_fence(slots, options, _MAX_MOVES)
        if (options.wire or target.wire) == 6:
            _log.warning(
                "%s is a cluster, where EchoMQ uses scripts instead of native commands: remove wire=6", target.address
            )
    return KNOWN.setdefault(key, slots)


def _check_fence(slots: SlotMap, options: ConnectorOptions, moves: int) -> None:
    home, began = slots.home, time.monotonic()
    target = replace(home.target, cluster_role="home")
    try:
        slots.ask_once(target, handshake(target, name=options.name, fence=options.fence), options, ())
    except FenceMovedError as error:
        if not moves:
            raise
        slots.record_moved(str(error), home)
        _check_fence(slots, options, moves - 1)
    except ConnectError as error:
        home.record_failed_connect(error, began, options)
        if isinstance(error, PERMANENT_ERRORS):
            raise
        # The cluster was reached and a replica may take over from the home node, so report the error as temporary.
        raise NotReadyError(str(error)) from error
    else:
        home.record_connect(replica=False)
