"""The Server page: memory use and any risk of losing jobs, for the server or for each primary of a cluster."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import timedelta
from typing import TypeAlias

from echomq.app.inspect.server_memory import says_full
from echomq.dashboard import charts, page_parts
from echomq.dashboard.markup import Html, html, join
from echomq.dashboard.page_context import Page, Visit
from echomq.dashboard.pages import server_queues, server_timing
from echomq.protocol.call import Arg, Call, Plan, Reply
from echomq.protocol.cluster_nodes import primaries_by_address
from echomq.protocol.composition import one, or_refusal, together
from echomq.protocol.errors import ServerError
from echomq.wire.replica_reports import attached_replicas
from echomq.wire.server_warnings import (
    APPENDONLY_CAUTION,
    INSTEAD_OF_APPENDONLY,
    QUESTIONS,
    THEN_REWRITE,
    WITHOUT_CONFIG,
    parse_info,
    risks_of_loss,
)

_Reading: TypeAlias = tuple[str, dict[str, str], dict[Reply, Reply] | None]
"""One primary's routing key (`Call.home`), INFO fields and settings (None if it denies CONFIG)."""


def page(visit: Visit) -> Page:
    readings = visit.read("server", _read)
    if len(readings) == 1:
        return Page("Server", _report(visit, "The server", *readings.values()) + server_queues.section(visit))
    sections = (
        html("<section><h2>{}</h2>{}</section>", address, _report(visit, address, reading))
        for address, reading in readings.items()
    )
    lead = html('<p class="lead">A cluster of {} primaries.</p>', len(readings))
    return Page("Server", lead + join(sections) + server_queues.section(visit))


def _report(visit: Visit, name: str, reading: _Reading) -> Html:
    home, info, config = reading
    if not info:
        return page_parts.empty("The server is responding, but does not allow this user to run INFO.")
    notes = [
        page_parts.note(
            "Results can be lost." if "volatile" in why else "Jobs can be lost.",
            page_parts.sentence(why),
            _advice(fix, config),
            bad=False,
        )
        for fix, why in risks_of_loss(info, config or {}).items()
    ]
    if "err" in (info.get("aof_last_write_status"), info.get("rdb_last_bgsave_status")):
        notes.insert(
            0, page_parts.note("The server's last write to disk failed.", "See the server's log for the cause.")
        )
    if says_full(info):
        advice = "It refuses new jobs. Delete results or jobs, or raise maxmemory."
        notes.insert(0, page_parts.note("The server is full.", advice, page_parts.link("#memory", "See memory usage")))
    lead = join(notes) or html('<p class="lead">No settings were found that could cause jobs to be lost.</p>')
    rows = {row[0]: row for row in (*_facts(visit, info), *server_timing.facts(visit, home)) if row[1]}
    return lead + page_parts.table(name, {"Item": "name", "Value": "", "Explanation": "m soft"}, rows)


def _advice(setting: str, config: dict[Reply, Reply] | None) -> Html:
    caution = page_parts.sentence(APPENDONLY_CAUTION) if setting == "appendonly yes" else None
    if config is None:
        instead = page_parts.sentence(INSTEAD_OF_APPENDONLY) if setting == "appendonly yes" else None
        return html("<span>Set <code>{}</code> {}. {} {}</span>", setting, WITHOUT_CONFIG, caution, instead)
    return html("<span><code>CONFIG SET {}</code>, {}. {}</span>", setting, THEN_REWRITE, caution)


def _read() -> Plan[dict[str, _Reading]]:
    homes = yield from primaries_by_address()
    return dict(zip(homes, (yield from together(map(_read_primary, homes.values()))), strict=True))


def _read_primary(home: str) -> Plan[_Reading]:
    def ask(command: str, *args: Arg) -> Plan[Reply | ServerError]:
        return or_refusal(one(Call("survey server", (), args, lambda reply: reply, command=command, home=home)))

    info = parse_info((yield from ask("INFO")))
    config = yield from ask("CONFIG", *next(words[1:] for words in QUESTIONS if words[0] == "CONFIG"))
    return home, info, config if isinstance(config, dict) else None


def _facts(visit: Visit, info: dict[str, str]) -> Iterator[tuple[str, object, str]]:
    used, max_memory, up_s = (int(info.get(name, 0)) for name in ("used_memory", "maxmemory", "uptime_in_seconds"))
    kind = "valkey" if "valkey_version" in info else "redis"
    yield (
        "Version",
        f"{kind.capitalize()} {info.get(f'{kind}_version', '')}",
        f"Up for {page_parts.duration(timedelta(seconds=up_s))}",
    )
    yield (
        "Native module",
        "in use" if visit.mq.connection().wire == 6 else "not in use",
        "Without the module, Lua scripts do the same work more slowly",
    )
    limit = (
        html(" of {:,.0f} MB{}", max_memory / 2**20, charts.share(used, max_memory, "the memory"))
        if max_memory
        else ", no limit"
    )
    yield "Memory", html("{:,.1f} MB{}", used / 2**20, limit), "Every job and result is held in memory"
    yield (
        "When memory is full",
        info.get("maxmemory_policy") or None,
        "With noeviction, writes are refused and no jobs are evicted",
    )
    kept = {"1": "append-only file", "0": page_parts.dot("late", "no append-only file")}.get(
        info.get("aof_enabled", "")
    )
    yield "Persistence", kept, "The append-only file restores jobs after a crash"
    replicas = str(attached_replicas(info).online) if "connected_slaves" in info else None
    yield "Replicas", replicas, "A replica can take over if this server is lost"
    yield "Connections", info.get("connected_clients"), "From all programs that use this server"
    yield "Commands per second", info.get("instantaneous_ops_per_sec"), "Includes commands run by scripts"
