"""Builds an occurrence's payload by adding its interval to the schedule's template (protocol §13)."""

from __future__ import annotations

from typing import Final

import msgspec


class _Envelope(msgspec.Struct):
    v: int
    job: str


_decode: Final = msgspec.json.Decoder(_Envelope).decode


def payload_for_slot(
    template: bytes,
    since_ms: int | None,
    slot_ms: int,
    offset_ms: int | None = None,
    expires_in_ms: int | None = None,
    *,
    backfilled: bool = False,
) -> bytes | None:
    """Return a run's payload: the schedule's template plus its interval and, if set, its UTC offset and expiry.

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
    offset = f',"slot_offset_ms":{offset_ms}' if offset_ms else ""
    expires = "" if expires_in_ms is None else f',"expires_ms":{slot_ms + expires_in_ms}'
    # Append the fields to the end of the template's JSON object. If the template has the same keys, the appended values
    # then override them. Scripts and listings look for the fields at the end, in this order.
    return template.rstrip()[:-1] + f'{due}{since}{offset},"slot_ms":{slot_ms}{expires}}}'.encode()
