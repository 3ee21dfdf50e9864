"""Checks before a run that the suite can work at all on this server and as this user.

A missing permission or a full server would fail every scenario, whether or not the server follows the protocol.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial

from echomq.conformance.permissions import is_denied
from echomq.conformance.scenario_queue import FAR_MS, PAST, ScenarioQueue
from echomq.protocol.errors import EchoMQError, Refusal, ServerError, ServerFullError, WireError, refusal_of
from echomq.protocol.verbs import admin, jobs
from echomq.wire.handshake import ServerRefusedError


def check(scene: ScenarioQueue) -> None:
    """Try the kinds of call that scenarios make, then clear the queue.

    Raises `ServerRefusedError` naming the missing permission, `ServerFullError` if the server accepts no jobs, and
    `WireError` if it does not answer. Any other problem is left for the scenarios to report.
    """
    try:
        for probe in _probes(scene):
            try:
                probe()
            except ServerFullError as error:
                raise ServerFullError(
                    "this server is full and accepts no new jobs, so it cannot be checked: free some memory or "
                    f"increase its maxmemory, then try again ({error.reply})",
                    reply=error.reply,
                ) from error
            except ServerError as error:
                if is_denied(error):
                    has_advice = refusal_of(error) is Refusal.NATIVE_DENIED
                    message = str(error) if has_advice else f"{error.reply}{scene.target.advice()}"
                    raise ServerRefusedError(
                        f"this user lacks a permission that the conformance suite needs: {message}"
                    ) from error
            except WireError:
                raise
            except Exception:  # noqa: BLE001, S112  (the scenarios report unreadable replies)
                continue
    finally:
        with suppress(EchoMQError):
            scene.clear()


def _probes(scene: ScenarioQueue) -> Iterator[Callable[[], object]]:
    q, conn = scene.queue, scene.target.conn
    first, second = scene.mint_many(2)
    active = [(first, "1"), (second, "1")]
    key = scene.key("de:trial")
    plain = (  # try UNLINK first, so that a user who may not delete keys fails before leaving any behind
        ("UNLINK", key),
        ("SCAN", "0", "COUNT", 1),
        ("EXISTS", key),
        ("DUMP", key),
        ("PTTL", key),
        ("TIME",),
        ("SET", key, "1"),
        ("EVAL", "return 1", 1, key),
    )
    for command in plain:
        yield partial(conn.execute, *command)
    yield lambda: conn.run(jobs.enqueue_many(q, [(first, b"p")]))
    yield lambda: conn.run(jobs.enqueue_at(q, second, b"p", at_ms=PAST))
    yield lambda: conn.run(jobs.promote(q))
    yield lambda: conn.run(jobs.claim_many(q, 2))
    yield lambda: conn.run(jobs.sweep(q))
    yield lambda: conn.run(jobs.extend_many(q, active))
    yield lambda: conn.run(jobs.retry(q, second, 1, delay_ms=FAR_MS, max_attempts=2, error="e"))
    yield lambda: conn.subscribe(scene.keys.events).close()
    yield lambda: conn.run(admin.update_progress(q, first, "1"))
    yield lambda: conn.run(jobs.complete_many(q, active[:1]))
