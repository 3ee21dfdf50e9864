"""The Lua files themselves: each says what it takes and gives, is whole, and touches its own queue only."""

from __future__ import annotations

import re
import subprocess
import sys
from functools import cache
from pathlib import Path

import pytest

from echomq.protocol.scripts import Script, registered, script
from echomq.protocol.verbs import jobs, metrics, repeat
from support.call_runner import Runner, Scene
from support.lua_files import FILES, FOLDER, PIECES, SCRIPTS
from support.raw import ReplyError

NAMES = sorted(SCRIPTS)
FIRST_LINE = re.compile(r"#!lua( flags=[a-z,-]+)?")
# What adds data is refused when the server is full; nothing else may be.
GROWS = {
    "copy_write",
    *("cron_fire", "cron_fire_many", "cron_put", "cron_run", "declared_write"),
    *(
        "admit",
        "admit_many",
        "check_send",
        "enqueue",
        "enqueue_many",
        "repeat_fire",
        "flow_add",
        "flow_room",
        "flow_upload",
        "flow_backup_store",
        "repeat_register",
        "schedule",
        "repeat_upsert",
    ),
    *("add_log", "update_data", "enqueue_owed_callback", "signal", "output_put"),
}
# These have no `#!lua` line, so that a server that takes no writes runs them too.
BEST_EFFORT = {"queue_index_add", "queue_index_forget", "queue_index_scanned"}


@cache
def text_of(name: str) -> str:
    """The text of `NAME.lua` or `lib/NAME.lua`, in whichever family it is."""
    return (PIECES if name.startswith("lib/") else SCRIPTS)[Path(name).stem].read_text("utf-8")


def header_of(text: str) -> str:
    """The comment before the first line of code."""
    lines = text.splitlines()[text.startswith("#!") :]
    end = next((i for i, line in enumerate(lines) if not line.startswith("--")), len(lines))
    return "\n".join(lines[:end])


def test_lua_file_names_are_unique_across_folders() -> None:
    """Scripts and includes are found by name, so one file would hide the other."""
    families: dict[str, set[str]] = {}
    for path in FILES:
        families.setdefault(path.name, set()).add(path.relative_to(FOLDER).parts[0])
    assert {name: found for name, found in families.items() if len(found) > 1} == {}


def test_every_lua_file_is_in_a_family_or_lib_folder() -> None:
    paths = [path.relative_to(FOLDER).as_posix() for path in FILES]
    assert [path for path in paths if not re.fullmatch(r"(lib|(?!lib/)\w+(/lib)?)/\w+\.lua", path)] == []


def test_unknown_script_raises_file_not_found_error() -> None:
    with pytest.raises(FileNotFoundError, match=r"nothing\.lua"):
        _ = Script("nothing").source


def test_script_header_documents_purpose_keys_arguments_and_reply() -> None:
    for name in NAMES:
        text = text_of(f"{name}.lua")
        assert name in BEST_EFFORT or FIRST_LINE.fullmatch(text.splitlines()[0]), name
        header = header_of(text)
        assert re.match(r"-- [\w ]+: ", header), f"{name}: the first line says what it does"
        assert "§" in header, f"{name}: the header names the section of the protocol"
        assert "-- returns " in header, name
        for word, said in (("KEYS", "-- KEYS"), ("ARGV", "-- ARGV")):
            if word in text.replace(header, ""):
                assert said in header or f"   {said[3:]}" in header, f"{name}: the header maps {word}"
        used = {int(n) for n in re.findall(r"KEYS\[(\d+)\]", text.replace(header, ""))}
        mapped = {int(n) for n in re.findall(r"KEYS\[(\d+)\]", header)}
        assert used <= mapped, f"{name}: KEYS {used - mapped} are not in the header"


def test_every_lua_include_starts_with_a_comment() -> None:
    for piece in PIECES:
        assert text_of(f"lib/{piece}.lua").startswith("-- "), piece


def test_every_lua_include_is_used() -> None:
    for piece in PIECES:
        assert files_with(rf"-- @include( \w+)* {piece}\s"), piece


def files_with(pattern: str) -> set[str]:
    names = [f"{name}.lua" for name in NAMES] + [f"lib/{piece}.lua" for piece in PIECES]
    return {name for name in names if re.search(pattern, text_of(name))}


def test_job_rows_are_created_only_in_new_job_lua_and_add_plain_job_lua() -> None:
    assert files_with(r"'attempts', '?0\b") == {"lib/new_job.lua", "lib/add_plain_job.lua"}
    replace_a_payload = {"lib/dedup_follower.lua", "lib/drop_expiry.lua", "lib/restart_expiry.lua"}
    replace_a_payload |= {"lib/fire_schedule.lua", "reschedule_job.lua", "update_data.lua"}
    assert files_with(r"'HSET(NX)?'.*'payload'") - replace_a_payload == {"lib/new_job.lua", "lib/add_plain_job.lua"}


def test_jobs_are_made_pending_only_in_make_pending_lua_and_add_plain_job_lua() -> None:
    """Any other ZADD names a set of another kind, or only changes a score."""
    named = r"base \.\. ('(active|schedule|dead|plans|resting|flow:parents|metrics:blocked|withdrawn)'|kind|COPIES),"
    named += r"|base \.\. 'lanes:starts',"
    named += r"|(registry|seen|failing|died|index|completed|entries|lists|order_of\(list\)),|[^,]+, 'XX'"
    first_keys = {name.removesuffix(".lua") for name in files_with(r"'ZADD', KEYS\[1\], (?!'XX')")}
    assert files_with(rf"'ZADD',\s*(?!\s|KEYS\[1\],|{named})") == {"lib/make_pending.lua", "lib/add_plain_job.lua"}
    for name in first_keys:
        assert re.search(r"KEYS\[1\] -> (repeat|history|flow:backup)\b", text_of(f"{name}.lua")), name


def test_python_code_sends_no_plain_zadd_or_hset_calls() -> None:
    for file in Path(jobs.__file__).parents[1].rglob("*.py"):
        assert not re.search(r'command="(ZADD|HSET|HSETNX)"', file.read_text()), file.name


def test_assembled_script_has_includes_expanded_once_and_comments_stripped() -> None:
    for name in NAMES:
        source = Script(name).source
        assert source.startswith("#!lua") == (name not in BEST_EFFORT), name
        assert "@include" not in source, name
        assert not [line for line in source.splitlines() if line.lstrip().startswith("--")], name
        locals_ = re.findall(r"^local function (\w+)", source, re.MULTILINE)
        assert len(locals_) == len(set(locals_)), f"{name}: a piece is included once however often it is named"


def test_only_scripts_that_add_data_lack_the_allow_oom_or_no_writes_flag() -> None:
    for name in set(NAMES) - BEST_EFFORT:
        flags = text_of(f"{name}.lua").splitlines()[0]
        assert ("allow-oom" in flags or "no-writes" in flags) == (name not in GROWS), name


def test_scripts_are_cached_by_name_and_have_distinct_hashes() -> None:
    assert script("claim") is script("claim")
    assert len({s.sha for s in registered()}) == len(registered())


def test_hashing_all_scripts_reads_each_lua_file_once() -> None:
    program = (
        "import sys\n"
        "opened = []\n"
        "sys.addaudithook(lambda event, args: opened.append(str(args[0])) if event == 'open' else None)\n"
        "from echomq.protocol.verbs import jobs\n"
        "from echomq.protocol.scripts import registered\n"
        "assert all(script.sha for script in registered())\n"
        "print(*[path for path in opened if path.endswith('.lua')], sep='\\n')\n"
    )
    opened = subprocess.check_output([sys.executable, "-c", program], text=True).splitlines()
    assert opened
    assert len(opened) == len(set(opened))


def test_script_sha_matches_the_reply_of_script_load(runner: Runner) -> None:
    for name in NAMES:
        each = Script(name)
        assert runner.execute("SCRIPT", "LOAD", each.source) == each.sha.encode()


def test_first_key_without_a_queue_prefix_is_rejected(runner: Runner) -> None:
    source = Script("enqueue").source
    for key in ("job:x", "emq:q:pending", "emq:{}:pending", "xemq:{q}:pending"):
        with pytest.raises(ReplyError, match=r"ERR EMQ\.ENQUEUE first key must begin with"):
            runner.execute("EVAL", source, 2, key, key, "JOB0NgWEfAEJfs", "p")
    assert runner.execute("DBSIZE") == 0


def test_no_script_touches_a_key_outside_its_queue(confined: Scene) -> None:
    scene, q = confined, confined.queue
    with pytest.raises(ReplyError, match="NOPERM"):
        scene.execute("SET", "emq:{other}:pending", "x")
    a, b, c, d, e = scene.minter.mint_many(5)
    scene.into_lane("LAN00000000001", d)
    scene.run(jobs.enqueue(q, a, b"p"))
    scene.run(jobs.enqueue_many(q, [(b, b"p")]))
    scene.run(jobs.enqueue_in(q, c, b"p", delay_ms=0))
    scene.run(jobs.reschedule(q, c, at_ms=1))
    scene.run(jobs.promote(q))
    claims = scene.run(jobs.claim_many(q, 9))
    assert len(claims.jobs) == 4
    scene.run(jobs.extend(q, a, 1))
    scene.run(jobs.extend_many(q, [(b, 1)]))
    scene.run(jobs.retry(q, a, 1, delay_ms=0, max_attempts=9, error="e"))
    scene.run(jobs.delay(q, b, 1, at_ms=1))
    scene.run(jobs.release(q, c, 1))
    scene.lapse(d)
    scene.run(jobs.reap(q))
    assert len(scene.run(jobs.claim_many(q, 9)).jobs) == 2
    scene.lapse(d)
    scene.run(jobs.sweep(q))
    scene.run(jobs.complete(q, c, 2))
    scene.run(jobs.complete_many(q, [(a, 1)]))
    scene.run(repeat.register(q, "n", every_ms=5, template=b"t", first_run_ms=1))
    scene.run(repeat.upsert(q, "n", every_ms=6, template=b"t", first_run_ms=1))
    (due,) = scene.run(repeat.due(q, now_ms=9))
    scene.run(repeat.fire(q, "n", score=due.score, job_id=e))
    scene.run(repeat.advance(q, "n", next_run_ms=5))
    scene.run(repeat.cancel(q, "n"))
    for call in (metrics.counts(q), metrics.state(q, a), metrics.row(q, a), repeat.count(q)):
        scene.run(call)
    for call in (jobs.browse(q), jobs.browse_dead(q), jobs.pending_size(q)):
        scene.run(call)
    assert all(key.startswith(b"emq:{confined}:") for key in scene.dump())


def test_no_number_is_formatted_as_a_c_long() -> None:
    """Lua's `%d` and its kin go through a `long`, which has 32 bits on some servers. `%.0f` is exact up to 2^53."""
    whole_number = re.compile(
        r"""format\(\s*(['"])(?:(?!\1).)*%[-+ #\d.]*[diouxX]|%[-+ #\d.]*[diouxX][^\n]*\):format"""
    )
    assert [path.name for path in FILES if whole_number.search(path.read_text(encoding="utf-8"))] == []
