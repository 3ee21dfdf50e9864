"""Builds an occurrence's payload by adding its interval to the schedule's template (protocol §13)."""

from __future__ import annotations

from typing import Final

import msgspec


class _Envelope(msgspec.Struct):
    v: int
    job: str


_decode: Final = msgspec.json.Decoder(_Envelope).decode


def payload_for_slot(
    template: bytes, since_ms: int | None, slot_ms: int, expires_in_ms: int | None = None, *, backfilled: bool = False
) -> bytes | None:
    """Return a run's payload: the schedule's template plus `slot_ms` and, if set, `since_ms` and `expires_ms`.

    Returns None if the template is not in our format. Templates from other clients are enqueued unchanged.
    """
    try:
        if _decode(template).v != 1:
            return None
    except msgspec.MsgspecError, UnicodeDecodeError, RecursionError:
        return None
    # A backfilled run is due when it is sent, not at its scheduled time.
    due = ',"at_ms":null,"delay_ms":0' if backfilled else ""
    since = "" if since_ms is None else f',"since_ms":{since_ms}'
    expires = "" if expires_in_ms is None else f',"expires_ms":{slot_ms + expires_in_ms}'
    # Append the fields to the end of the template's JSON object. If the template has the same keys, the appended values
    # then override them.
    return template.rstrip()[:-1] + f'{due}{since},"slot_ms":{slot_ms}{expires}}}'.encode()
