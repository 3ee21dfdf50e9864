"""Edits to the Lua scripts, each breaking one rule of the protocol, which the conformance suite must notice."""

from __future__ import annotations

import re
from dataclasses import dataclass
from hashlib import sha1

import pytest

from echomq.conformance import every
from echomq.protocol import scripts


@dataclass(frozen=True)
class Break:
    """A rule, the scripts that keep it (all when none is named), the edit, and the scenarios that must fail."""

    rule: str
    scripts: tuple[str, ...]
    pattern: str
    replacement: str
    fails: set[str]


BREAKS = [
    Break("items ask for the token", ("output_put",), r"if attempts ~= token or", "if", {"output"}),
    Break("a live job keeps its own id", ("purge_own_ids",), r" and not id_is_taken\(id\)", "", {"purge_results"}),
    Break("a step asks for the token", ("memo_put",), r"if row\[1\] ~= token then", "if false then", {"memo_fence"}),
    Break("a wait sees what came meanwhile", ("suspend",), r"has_come and now or", "", {"signal", "gather"}),
    Break(
        "complete asks for the token",
        ("complete",),
        r"elseif attempts ~= args\[at \+ 1\] then",
        "elseif false then",
        {"stale", "metrics"},
    ),
    Break(
        "a lane waits for no job that is gone", ("cancel_job",), r"  end_wait_for_gone_job\(group\)", "", {"lane_wait"}
    ),
    Break("a lane waits for a job that is put off", ("put_off",), r"if due > now then", "if false then", {"put_off"}),
    Break(
        "a recall ends only a decline's delay", ("recall",), r"if tonumber\(due\) ~=", "if false and 0 ~=", {"decline"}
    ),
    Break("an expiry moves with its job", ("reschedule_job",), r"expiry \+ postponed_by", "0", {"reschedule_job"}),
    Break("run now keeps a newer wait", ("run_now",), r"attempts ~= ended_claims", "false", {"run_now"}),
    Break("promote keeps a priority", ("promote",), r"flat, 1, priorities\)", "flat, 1, {})", {"priority"}),
    Break("retry asks for the token", ("retry",), r"if row\[1\] ~= token then", "if false then", {"stale"}),
    Break(
        "a kept result makes a duplicate",
        ("enqueue",),
        r", row \.\. ':result'\) > 0",
        ") > 0",
        {"receipt_after_completion"},
    ),
    Break(
        "a delay gives the lane its slot back",
        ("delay",),
        r"if group then decrement_lane_active\(group\) end",
        "",
        {"delay", "slot_freed", "left_to_script", "cancel_minded"},
    ),
    Break(
        "a cancelled job is not retried",
        ("retry",),
        r"if again and cancel_request then",
        "if false then",
        {"cancel_minded"},
    ),
    Break(
        "a cancelled job is not put off or handed back",
        ("delay", "release"),
        r"local _, group, cancel_reason = unpack\(row\)",
        "local _, group, cancel_reason = unpack(row, 1, 2)",
        {"cancel_minded", "left_to_script"},
    ),
    Break(
        "a cancelled job is not recovered",
        ("lapsed_requeue_or_dead",),
        r"local dies = cancel_reason or",
        "local dies =",
        {"cancel_minded"},
    ),
    Break(
        "promote leads a grouped job to its lane",
        ("promote",),
        r"elseif group then(?=\s+local readable)",
        "elseif false then",
        {"schedule_lane", "back_to_lane", "left_to_script"},
    ),
    Break(
        "promote drops a ghost",
        ("promote",),
        r"if redis\.call\('EXISTS', row\) == 0 then return nil end\n",
        "",
        {"promote_ghost"},
    ),
    Break(
        "fire waits for the server's clock",
        ("repeat_fire",),
        r"if score > now then return \{ 'early', score \} end",
        "",
        {"fire_server_clock"},
    ),
    Break(
        "fire compares the score that was read",
        ("repeat_fire",),
        r"if score ~= tonumber\(ARGV\[2\]\) then return \{ 'lost', score \} end",
        "",
        {"fire_once", "fire_lost", "fire_beside_original"},
    ),
    Break(
        "a turn waits for the server's clock",
        ("cron_fire",),
        r"then return 'early', score end",
        "then local _ = 0 end",
        {"cron_server_clock"},
    ),
    Break(
        "a turn acts on what was read",
        ("cron_fire",),
        r"or current_stamp ~= stamp",
        "",
        {"cron_fire_once", "cron_as_read"},
    ),
    Break(
        "overlap looks where the last occurrence is",
        ("cron_fire",),
        r"if unfinished_id then return 'overlap', unfinished_id end",
        "",
        {"cron_overlap"},
    ),
    Break(
        "a schedule that waits marks the job that it waits for",
        ("cron_fire",),
        r"redis\.call\('HSET', row_of\(id\), 'awaited_by', name\)",
        "",
        {"plans_wait", "plans_after_end"},
    ),
    Break(
        "a reprocessed run counts as its schedule's previous run",
        ("reprocess",),
        r"if schedule and id ~= schedule\.last_id then",
        "if false then",
        {"cron_reprocess"},
    ),
    Break(
        "a put takes the name out of the other registry",
        ("cron_put",),
        r"delete_schedule\(other, name\)",
        "",
        {"cron_kinds"},
    ),
    Break(
        "a claim of nothing deletes wake",
        ("claim",),
        r"redis\.call\('DEL', base \.\. 'wake'\)",
        "",
        {"wake_ceiling", "wake_swept"},
    ),
    Break(
        "a release wakes somebody",
        ("release",),
        r"redis\.call\('LPUSH', base \.\. 'wake'",
        "redis.call('EXISTS', base .. 'wake'",
        {"release", "slot_freed", "wake_pushed"},
    ),
    Break(
        "a child counts once",
        (),
        r"local function counted\(row, child\)",
        "local function counted(row, child)\n  if true then return false end",
        {"flow_fanin", "flow_readd", "flow_readd_taken", "flow_first_appearance", "outbox_by_value"},
    ),
    Break(
        "another's job is no node of a flow",
        ("flow_add", "flow_add_rest", "flow_id_conflicts"),
        r"local function flow_conflict\(id, parent, queue, children\)",
        "local function flow_conflict(id, parent, queue, children)\n  if true then return nil end",
        {"flow_stranger", "flow_cross_stranger", "flow_late_stranger", "flow_other_children"},
    ),
    Break(
        "a parent's children are those that it was added with",
        ("flow_add", "flow_id_conflicts"),
        r"if left and left \+ counted ~= children then",
        "if false then",
        {"flow_other_children"},
    ),
    Break(
        "a held parent counts the children that there are",
        ("audit_parent_links",),
        r"out\[#out \+ 1\] = parent",
        "out[#out] = nil",
        {"audit_held", "flow_late_stranger"},
    ),
    Break(
        "a paused queue serves no claim",
        ("claim",),
        r"if paused then return 0, 'paused' end",
        "",
        {"queue_pause", "claim_why"},
    ),
    Break("the ring turns", (), r"'LEFT', 'RIGHT'\)", "'LEFT', 'LEFT')", {"turn", "rotate", "weight"}),
    Break(
        "a completion frees its deduplication key",
        ("complete",),
        r"if dedup then free_dedup_key\(id, dedup\) end(?=\s+if args)",
        "",
        {"dedup_freed", "dedup_replace"},
    ),
    Break(
        "a parent's delay counts from its release",
        ("complete",),
        r"now \+ \(tonumber\(delay or nil\) or 0\)",
        "now",
        {"parent_options"},
    ),
    Break("a parent's expiry moves", ("complete",), r"if expires_in then", "if false then", {"parent_options"}),
    Break(
        "a waiting parent keeps its lane",
        (),
        r", base \.\. 'flow:parents', base \.\. 'missing'\) == 0",
        ", base .. 'missing') == 0",
        {"parent_options"},
    ),
    Break("a flow's key is minded", ("flow_add",), r"if holder ~= 1 then", "if false then", {"flow_key"}),
    Break("a callback has options", ("complete",), r"cjson\.decode\(ARGV\[i \+ 2\]\)", "{}", {"callback_options"}),
    Break("an expired job spends no start", ("claim",), r" and not has_expired\(taken\)", "", {"expired_rate"}),
    Break("an expired job spends no rate", ("claim",), r"has_expired\(i\) and 0 or 1", "1", {"expired_rate"}),
    Break("a reprocess drops the expiry", ("reprocess",), r"(?m)^drop_expiry\(id\)", "", {"reprocess_expiry"}),
    Break("a death is owed by name", (), r"payload and name_in_envelope\(payload\)", "false", {"death_owed"}),
    Break("a refund stays in its window", ("put_off",), r"> tonumber\(claimed\)", "< 0", {"rate_refund"}),
    Break("a lane gets its start back", ("put_off",), r"pcall\(refund_lane_rate,", "pcall(type,", {"rate_refund"}),
    Break("a full server takes completions", ("complete",), r"#!lua flags=allow-oom", "#!lua", {"server_full"}),
    Break(
        "a lease runs from now",
        ("claim",),
        r"members\[2 \* i\] = deadline,",
        "members[2 * i] = deadline + 60000,",
        {"claim"},
    ),
]


def damage(monkeypatch: pytest.MonkeyPatch, broken: Break) -> None:
    every()
    changed = 0
    for script in map(scripts.script, broken.scripts) if broken.scripts else scripts.registered():
        text, count = re.subn(broken.pattern, lambda _: broken.replacement, script.source)
        if count:
            changed += 1
            monkeypatch.setattr(script, "sha", sha1(text.encode(), usedforsecurity=False).hexdigest())
            monkeypatch.setattr(script, "source", text)
    assert changed >= max(1, len(broken.scripts)), f"a script was reworded: update the pattern of {broken.rule!r}"
