"""Reads the journal of a chaos run and reports violated guarantees."""

from __future__ import annotations

import json
import math
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from itertools import pairwise
from operator import itemgetter
from pathlib import Path

from echomq.protocol.errors import ID_TAKEN
from support.chaos.journal import Event

BACKOFF_S = 0.7
"""How long a job waits for its retry."""

LANE_LIMIT, LANE_STARTS, LANE_PERIOD_MS = 2, 4, 500
"""The limits of each shop's lane: concurrent jobs, claims per period, and the period."""

CLOSED_S, HOURS_PERIOD_S = 3, 10
"""How many seconds of each period the hours are closed, and the period's length."""

ROWS = 6
"""How many rows a job with a cursor in transactions writes."""

BATCH_SIZE = 6
"""The most items in a call of a batch function."""

_ROUNDING_S = 0.002  # the server counts in whole milliseconds


def _of(events: Iterable[Event], what: str) -> list[Event]:
    return [event for event in events if event["what"] == what]


def _shared(pairs: Iterable[tuple[object, str]]) -> list[str]:
    """List each key that occurs with more than one job id or value."""
    ids: defaultdict[object, set[str]] = defaultdict(set)
    for key, job_id in pairs:
        ids[key].add(job_id)
    return [f"{key}: {' '.join(sorted(found))}" for key, found in ids.items() if len(found) > 1]


def _first_ends(events: Sequence[Event]) -> dict[tuple[str, str], float]:
    """Return when each send was first `done` and first `failed`, which is before the server records the outcome."""
    sends = {event["id"]: event["send"] for event in _of(events, "started") if "send" in event}
    ends = sorted(_of(events, "done") + _of(events, "failed"), key=itemgetter("at"), reverse=True)
    return {(sends[event["id"]], event["what"]): event["at"] for event in ends if event["id"] in sends}


def missing_callbacks(events: Sequence[Event]) -> list[str]:
    """List each callback that is not done, although the job that triggers it has started."""
    ends = _first_ends(events)
    expected = {send for event in _of(events, "started") for send in event.get("then", ())}
    return [f"the callback {send}" for send in sorted(expected) if (send, "done") not in ends]


def _early(events: Sequence[Event]) -> list[str]:
    retry_at: dict[tuple[str, int], float] = {}
    for event in _of(events, "failed"):
        retry_at.setdefault((event["id"], event["attempt"] + 1), event["at"] + BACKOFF_S)
    ends = _first_ends(events)

    def due(event: Event) -> float:
        """A parent's or a callback's `delay` counts from the end of the last send that it comes `after`."""
        before = [ends.get((send, event.get("end", "done")), math.inf) for send in event.get("after", ())]
        released = max(before, default=0) + event.get("delay", 0)
        return max(event.get("due", 0), released, retry_at.get((event["id"], event["attempt"]), 0))

    ahead = [(event["id"], due(event) - event["at"]) for event in _of(events, "started")]
    return [f"{job_id} by {seconds:.3f} s" for job_id, seconds in ahead if seconds > _ROUNDING_S]


def _missed(slots: Iterable[tuple[int, float]], until: float) -> list[str]:
    return [
        f"the schedule of every {period} s between {due} and {next_due}"
        for (period, due), (next_period, next_due) in pairwise(sorted(slots))
        if period == next_period and due < until and next_due - due > 1.5 * period
    ]


def _by_shop(events: Iterable[Event]) -> Iterable[list[Event]]:
    """The events of each limited lane, in the order of their claims."""
    lanes: defaultdict[str, list[Event]] = defaultdict(list)
    for event in sorted((each for each in events if "shop" in each), key=itemgetter("claimed_ms")):
        lanes[event["shop"]].append(event)
    return lanes.values()


def _in_one_period(events: Sequence[Event], claims: int) -> list[str]:
    """List each case in which a lane had `claims` claims within one rate period."""
    return [
        f"{last['shop']}: {claims} claims in {span_ms} ms, from {first['id']} to {last['id']}"
        for lane in _by_shop(_of(events, "started"))
        for first, last in zip(lane, lane[claims - 1 :], strict=False)
        if (span_ms := last["claimed_ms"] - first["claimed_ms"]) < LANE_PERIOD_MS
    ]


def _at_once(events: Sequence[Event], leases: int) -> list[str]:
    """List each claim after which its lane certainly had at least `leases` leases."""
    found: list[str] = []
    for lane in _by_shop(_of(events, "leased")):
        held: list[Event] = []
        for event in lane:
            held = [each for each in held if each["until_ms"] > event["claimed_ms"]] + [event]
            if len(held) >= leases:
                found.append(f"{event['shop']}: {' '.join(each['id'] for each in held)}")
    return found


def _out_of_order(events: Sequence[Event]) -> list[str]:
    """List each claim in an ordered lane that certainly overtook a job with a lower id.

    The overtaken job was confirmed before the claim, had not finished a run, and was claimed later.
    """
    accounts = {event["id"]: event["account"] for event in _of(events, "started") if "account" in event}
    confirmed = {job_id: event["at"] for event in _of(events, "confirmed") for job_id in event["ids"]}
    done = {event["id"]: event["at"] for event in sorted(_of(events, "done"), key=itemgetter("at"), reverse=True)}
    lanes: defaultdict[str, list[tuple[float, str]]] = defaultdict(list)
    for event in _of(events, "claimed"):
        if event["id"] in accounts:
            lanes[accounts[event["id"]]].append((event["claimed_ms"] / 1_000, event["id"]))
    found: list[str] = []
    for account, claims in lanes.items():
        until = {job_id: min(at, done.get(job_id, at)) for at, job_id in sorted(claims)}
        for at, job_id in claims:
            ahead = (each for each, end in until.items() if each < job_id and end - at > _ROUNDING_S)
            if passed := [each for each in ahead if confirmed.get(each, math.inf) < at]:
                found.append(f"{account}: {job_id} before {min(passed)}")
    return found


def _outside_hours(events: Sequence[Event]) -> list[str]:
    """List each run whose hours were closed the whole time from its claim to its start."""
    claims = sorted(_of(events, "claimed"), key=itemgetter("claimed_ms"), reverse=True)
    claimed = {(event["id"], event["token"]): event["claimed_ms"] / 1_000 for event in claims}
    found: list[str] = []
    for event in _of(events, "started"):
        if event.get("closes") is not None:
            since_closing = (event["at"] - event["closes"]) % HOURS_PERIOD_S
            since_claim = event["at"] - claimed[event["id"], event["token"]]
            if since_claim + _ROUNDING_S < since_closing < CLOSED_S:
                found.append(f"{event['id']}, {since_closing:.3f} s after they closed")
    return found


def _run_again(events: Sequence[Event]) -> list[str]:
    """List each step that ran again under a later claim after it had been recorded."""
    recorded: dict[tuple[str, str], int] = {}
    for event in sorted(_of(events, "step recorded"), key=itemgetter("claim")):
        recorded.setdefault((event["id"], event["name"]), event["claim"])
    return [
        f"{event['name']} of {event['id']}, under claim {event['claim']}"
        for event in _of(events, "step ran")
        if event["claim"] > recorded.get((event["id"], event["name"]), event["claim"])
    ]


def _of_resuming_jobs(events: Sequence[Event]) -> dict[str, list[str]]:
    signalled = {event["id"] for event in _of(events, "signalled")}
    timed_out = [event for event in _of(events, "received") if event["value"] is None]
    seen = [*_of(events, "step recorded"), *_of(events, "received")]
    return {
        "recorded, but ran again": _run_again(events),
        "two values of one step": _shared(((each["id"], each["name"]), repr(each["value"])) for each in seen),
        "short sleep": [event["id"] for event in _of(events, "woke") if event["due"] - event["at"] > _ROUNDING_S],
        "missed signal": [event["id"] for event in timed_out if event["patient"] or event["id"] in signalled],
        "lost row": [f"{each['id']} has {each['rows']}" for each in _of(events, "rows") if len(each["rows"]) != ROWS],
        "doubled child": _shared((event["child"], event["id"]) for event in events if "child" in event),
    }


def _of_streams(events: Sequence[Event]) -> dict[str, list[str]]:
    """A listener must receive the job's result (all items of one run) or, for a dead job, a prefix of one run.

    A failover may undo a completion, so a job that was done twice may have had two results.
    """
    runs: defaultdict[str, list[list[str]]] = defaultdict(list)
    for event in _of(events, "started"):
        if "items" in event:
            runs[event["id"]].append(event["items"])
    done = Counter(event["id"] for event in _of(events, "done"))

    def is_right(job_id: str, heard: list[str], result: list[str] | None) -> bool:
        if result is None:
            return any(heard == items[: len(heard)] for items in runs[job_id])
        return heard in runs[job_id] and result in runs[job_id] and (heard == result or done[job_id] > 1)

    listeners = _of(events, "listened")
    return {
        "item lost, doubled or out of order": [
            f"{each['id']}: heard {each['heard']} of {each['result']}"
            for each in listeners
            if not is_right(each["id"], each["heard"], each["result"])
        ],
        "needless restart": [
            each["id"] for each in listeners if each["restarts"] and len(set(map(tuple, runs[each["id"]]))) == 1
        ],
    }


def _of_batches(events: Sequence[Event]) -> dict[str, list[str]]:
    """An item's result or error must name its send. An item that crashes must be reported as stalled."""
    items = {event["id"]: event for event in _of(events, "started") if "batched" in event}
    calls = [(event["language"], event["languages"]) for event in _of(events, "called")]

    def is_own(item: Event | None, answer: str) -> bool:
        return item is not None and ("stalled" if item["fate"] == "crashes" else f"<{item['send']}>") in answer

    return {
        "another's result": [
            f"{each['id']}: {each['answer']:.200}"
            for each in _of(events, "answered")
            if not is_own(items.get(each["id"]), each["answer"])
        ],
        "changed item": [str(event["item"]) for event in _of(events, "changed item")],
        "call above its size": [f"{len(sent)} items" for _, sent in calls if len(sent) > BATCH_SIZE],
        "mixed call": [f"{sent} in a call for {language}" for language, sent in calls if set(sent) != {language}],
    }


def _heard_live(events: Sequence[Event]) -> list[Event]:
    """Return the listeners that received an item before their job first completed."""
    done = {event["id"]: event["at"] for event in sorted(_of(events, "done"), key=itemgetter("at"), reverse=True)}
    return [each for each in _of(events, "listened") if (each["first_at"] or math.inf) < done.get(each["id"], 0)]


def _fatal_child(error: str) -> str:
    return error.removeprefix("child ").partition(" failed: ")[0]


def _id_in(label: str) -> str:
    return label.partition(" in ")[0]


def _dead_of_taken_ids(dead: Mapping[str, str]) -> set[str]:
    return {job for job, error in dead.items() if error.endswith(ID_TAKEN)}


def _mistaken(confirmations: Sequence[Event], started: Sequence[Event]) -> list[str]:
    """List each confirmed id under which only another send's job has run."""
    sends: defaultdict[str, set[str]] = defaultdict(set)
    for event in started:
        sends[event["id"]].add(event.get("send", "").partition("/")[0])
    return [
        f"{job} of {event['send']}"
        for event in confirmations
        for job in event["ids"]
        if "send" in event and job in sends and event["send"] not in sends[job]
    ]


def collisions(events: Sequence[Event], dead: Mapping[str, str]) -> dict[str, int]:
    """Count the id collisions, by the kind of operation that had them."""
    ways = Counter(event["way"] for event in _of(events, "collided"))
    minted = {(event["minted"], event["follows"]) for event in _of(events, "callback minted")}
    ran = {(_id_in(event["id"]), event["follows"]) for event in _of(events, "started") if "follows" in event}
    return {
        "sends": ways["sends"],
        "flows": ways["flows"],
        "callbacks": len(ran - minted),
        "parents that died with the reason": len(_dead_of_taken_ids(dead)),
    }


def faults(events: Sequence[Event], dead: Mapping[str, str], *, ids_collide: bool = False) -> dict[str, list[str]]:
    """Return the violations by kind. `dead` holds the error of each dead job.

    With `ids_collide`, a parent may die because an id was taken, and the rest of its flow need not run.
    """
    excused = _dead_of_taken_ids(dead) if ids_collide else set()
    confirmations = [event for event in _of(events, "confirmed") if excused.isdisjoint(event["ids"])]
    started = _of(events, "started")
    ended = {event["id"] for event in _of(events, "done")} | dead.keys()
    confirmed = [job_id for event in confirmations for job_id in event["ids"]]
    doomed = {event["id"] for event in started if event["job"] == "doomed"}
    doomed_ids = set(map(_id_in, doomed))
    doomed |= excused | {job_id for job_id, error in dead.items() if _fatal_child(error) in doomed_ids}
    not_sent = {event["send"] for event in _of(events, "refused") if event["sent"] is False}
    slots = [((event["period"], event["due"]), event["id"]) for event in started if "period" in event]
    sends = {(event["send"], event["id"]) for event in started if "send" in event}
    healed = max((event["at"] for event in _of(events, "healed")), default=0)
    return {
        "lost": [job_id for job_id in confirmed if job_id not in ended] + missing_callbacks(events),
        "another job's id": _mistaken(confirmations, started),
        "early": _early(events),
        "fired twice": _shared(slots),
        "never fired": _missed((slot for slot, _ in slots), healed),
        "harmless but dead": [f"{job_id}: {error:.200}" for job_id, error in dead.items() if job_id not in doomed],
        "two jobs of one send": _shared(sends),
        "ran though not sent": [job_id for send, job_id in sends if send.partition("/")[0] in not_sent],
        "over a lane's limit": _at_once(events, LANE_LIMIT + 1),
        "over a lane's rate": _in_one_period(events, LANE_STARTS + 1),
        "out of order": _out_of_order(events),
        "outside its hours": _outside_hours(events),
        **_of_resuming_jobs(events),
        **_of_streams(events),
        **_of_batches(events),
    } | {kind: [event["text"] for event in _of(events, kind)] for kind in ("wrong result", "crashed", "stuck", "audit")}


def untried(events: Sequence[Event], seconds: float) -> dict[str, list[str]]:
    """Return the cases that a run of this length should have exercised but did not. Short runs are exempt."""
    shared = [event for event in _of(events, "called") if len(event["languages"]) > 1]
    ordered_ahead = [event for event in _of(events, "claimed ahead") if event["ordered"]]
    wanted = {
        "never claimed ahead": (_of(events, "claimed ahead"), "no worker claimed a job before it had a slot"),
        "never ordered ahead": (ordered_ahead, "no job of an ordered lane was claimed before it had a slot"),
        "never heard live": (_heard_live(events), "no listener had an item before its job was done"),
        "never batched": (shared, "no call of a batch function had several items"),
    }
    return {kind: [text] if seconds >= 60 and not seen else [] for kind, (seen, text) in wanted.items()}


def _summary_of_streams_and_batches(events: Sequence[Event]) -> str:
    def fates(mark: str) -> str:
        jobs = {event["id"]: event["fate"] for event in _of(events, "started") if mark in event}
        return ", ".join(f"{times:,} {fate}" for fate, times in Counter(jobs.values()).most_common())

    listeners, sizes = _of(events, "listened"), [len(event["languages"]) for event in _of(events, "called")]
    runs = Counter(event["id"] for event in _of(events, "started") if "items" in event and event["fate"] == "works")
    return (
        f"jobs that yield, by fate: {fates('items')}; a fault made {sum(times > 1 for times in runs.values()):,} of "
        f"those that work run again\n{len(listeners):,} listeners heard "
        f"{sum(len(each['heard']) for each in listeners):,} items; {len(_heard_live(events)):,} began before their job "
        f"was done, and {sum(each['restarts'] > 0 for each in listeners):,} had to restart\n"
        f"{len(_of(events, 'nemesis aimed at a stream')):,} faults hit a worker in mid-stream\n"
        f"items of batches, by fate: {fates('batched')}\n{len(sizes):,} calls had {sum(sizes):,} items, and "
        f"{sizes.count(BATCH_SIZE):,} were full; producers checked {len(_of(events, 'answered')):,} answers\n"
    )


def summary(events: Sequence[Event]) -> str:
    """Return the run's statistics, which are for information only."""
    done = Counter(event["id"] for event in _of(events, "done"))
    steps = Counter((event["id"], event["name"]) for event in _of(events, "step ran"))
    received = {event["id"]: event["value"] for event in _of(events, "received")}
    runs = {event["id"]: event for event in _of(events, "started") if event.get("after")}.values()
    waited = Counter((event["job"], fact) for event in runs for fact in ("after", "shop", "delay") if event.get(fact))
    ordered = {event["id"] for event in _of(events, "started") if "account" in event}
    with_hours = {event["id"] for event in _of(events, "started") if event.get("closes") is not None}
    held, put_off = ({event["id"] for event in _of(events, what)} for what in ("held its lane", "put off"))
    ahead, slots = _of(events, "claimed ahead"), [event["slots"] for event in _of(events, "resized")]
    injected = Counter(event["name"] for event in _of(events, "nemesis"))
    return (
        f"{sum(len(event['ids']) for event in _of(events, 'confirmed')):,} jobs confirmed, {len(done):,} done, "
        f"{sum(times > 1 for times in done.values()):,} of them more than once; {len(_of(events, 'refused')):,} sends "
        f"failed\n{len(_at_once(events, LANE_LIMIT)):,} claims reached their lane's limit, and "
        f"{len(_in_one_period(events, LANE_STARTS)):,} its rate\n"
        f"of {waited['stage', 'after']:,} parents with options, {waited['stage', 'shop']:,} had limits and "
        f"{waited['stage', 'delay']:,} a delay; of {waited['callback', 'after']:,} callbacks, "
        f"{waited['callback', 'shop']:,} and {waited['callback', 'delay']:,}\n"
        f"{len(received):,} jobs resumed, {sum(value is None for value in received.values()):,} of them before their "
        f"signal came; of {len(steps):,} steps, {sum(times > 1 for times in steps.values()):,} were interrupted\n"
        f"{len(_of(events, 'rows')):,} jobs wrote {sum(len(each['rows']) for each in _of(events, 'rows')):,} rows in "
        f"transactions; {len(_of(events, 'rolled back')):,} times one rolled back after its save\n"
        f"{sum(event['jobs'] for event in ahead):,} jobs were claimed ahead, "
        f"{sum(event['ordered'] for event in ahead):,} of them in ordered lanes, and "
        f"{len(_of(events, 'nemesis aimed')):,} faults began right after such a claim\n"
        f"the worker with automatic concurrency changed it {len(slots):,} times, up to {max(slots, default=10)}\n"
        f"{len(ordered):,} jobs ran in ordered lanes, and {len(held):,} held their lane; {len(with_hours):,} ran with "
        f"hours, and {len(put_off):,} were put off, {len(put_off & ordered):,} of them in an ordered lane\n"
        f"{_summary_of_streams_and_batches(events)}"
        f"injected: {', '.join(f'{times} {name}' for name, times in sorted(injected.items()))}"
    )


def report(found: Mapping[str, Sequence[str]], path: Path) -> int:
    """Print the faults with a few examples, write all of them to `path`, and return the exit code."""
    path.write_text(json.dumps(found, indent=1))
    for kind, cases in found.items():
        print(f"{len(cases):>6} {kind}", *cases[:5], sep="\n         ")
    return 1 if any(found.values()) else 0
