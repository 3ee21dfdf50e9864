"""The options of a send that an assertion compares, besides queue, lane, time and `meta`."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import timedelta
from typing import Any, Final

from echomq.app.client.send_options import BY_KEYWORD, Dedup, Place, SendOptions
from echomq.app.errors import EnvelopeError
from echomq.app.payload.encoding import decode
from echomq.identity.id_format import unix_ms
from echomq.protocol.views.job_view import JobView

_COMPARED: Final = [option for keyword, option in BY_KEYWORD.items() if keyword not in ("queue", "lane", "meta", "id")]


def by_name(options: SendOptions) -> dict[str, Any]:
    """Return the options that are set, under the names that `options(...)` takes."""
    found = {
        option.keyword: timedelta(milliseconds=value) if option.is_span else value
        for option in _COMPARED
        if (value := getattr(options, option.name)) is not None
    }
    return found if options.dedup is None else found | {"dedup": options.key}


def of_stored_job(job: JobView, sent: SendOptions | None) -> dict[str, Any]:
    """Return the options of a job that is stored on the server.

    `sent` holds the options as they were sent, if this process sent the job with a dedup key or `replace`.
    """
    try:
        envelope = decode(job.payload)
    except EnvelopeError:
        return {}
    stored: dict[str, Any] = {
        option.name: job.options.get(option.name) if option.place is Place.ROW else getattr(envelope, option.name)
        for option in _COMPARED
    }
    stored["priority"] = job.priority or None
    if sent is not None:
        stored |= {
            "expires_ms": sent.expires_ms,
            "dedup": sent.dedup,
            "replaces": sent.replaces,
            "debounce_or_throttle": sent.debounce_or_throttle,
        }
    else:
        stored["dedup"] = Dedup(job.dedup, replace=envelope.at_ms is False) if job.dedup else None
        if "expires_in" in job.options:
            stored["expires_ms"] = int(job.options["expires_in"])
        elif envelope.expires_ms is not None:
            stored["expires_ms"] -= envelope.at_ms or unix_ms(job.id) + (envelope.delay_ms or 0)
    return by_name(SendOptions(**stored))


def differences(expected: Mapping[str, Any], actual: Mapping[str, Any], within: timedelta) -> list[str]:
    """Describe how a job's options differ from those expected.

    `expires` is stored as a timestamp, so it may differ by up to `within`.
    """
    found: list[str] = []
    actual = {"priority": 0, **actual}
    for name, wanted in expected.items():
        if name not in actual:
            found.append(f"it was sent without {name}")
        elif abs(actual[name] - wanted) > within if name == "expires" else actual[name] != wanted:
            found.append(f"its {name} is {actual[name]}, not {wanted}")
    return found
