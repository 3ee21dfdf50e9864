"""Each refusal of a server says what to do about it (protocol §11)."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from typing import Any

import pytest

from echomq.identity.minter import mint
from echomq.protocol.errors import LockedError, RateError, Refusal, StateError, decode_refusal, from_reply
from echomq.protocol.verbs import admin, jobs, workers
from echomq.wire import connect
from support import lua_files

REFUSALS = {
    text
    for file in lua_files.FILES
    for text in re.findall(r"'(EMQ[A-Z]+ [^'\n]+?)'", file.read_text())
    if not text.endswith(" ")
}


@pytest.mark.parametrize("text", sorted(REFUSALS))
def test_every_script_error_message_includes_advice(text: str) -> None:
    said = str(from_reply(text, verb="verb", subject="mail"))
    assert said.startswith(f"verb mail: {text}; ")


def test_lua_error_scan_finds_known_errors() -> None:
    assert {"EMQSTATE not paused", "EMQLOCK job is locked", "EMQSTALE job gone"} <= REFUSALS


def test_queue_state_errors_name_the_queue_and_give_advice(server: Any, queue: str) -> None:
    with connect(server.url) as conn:
        job_id = mint()
        conn.run(jobs.enqueue(queue, job_id, b"{}"))
        with pytest.raises(StateError, match=f"; queue '{queue}' is not paused: pause it, then try again$"):
            conn.run(admin.obliterate(queue))
        with pytest.raises(StateError, match="; only a dead job can be retried"):
            conn.run(admin.reprocess_job(queue, job_id))
        conn.run(admin.set_ceiling(queue, 1))
        assert conn.run(jobs.claim(queue)) is not None
        with pytest.raises(RateError, match=f"; queue '{queue}' is at its concurrency limit: "):
            conn.run(admin.gate(queue))
        conn.run(admin.pause_queue(queue))
        with pytest.raises(
            StateError, match=f"; queue '{queue}' has active jobs: wait until they have finished, or use force"
        ):
            conn.run(admin.obliterate(queue))


def test_removing_an_active_job_raises_locked_error_with_advice(server: Any, queue: str) -> None:
    with connect(server.url) as conn:
        conn.run(jobs.enqueue(queue, mint(), b"{}"))
        job = conn.run(jobs.claim(queue))
        assert job is not None
        conn.run(workers.keep_leases(queue, [(job.id, job.token)]))
        with pytest.raises(
            LockedError, match="; a worker is running the job: cancel it, or wait until it has finished"
        ):
            conn.run(admin.remove_job(queue, job.id))


@pytest.mark.parametrize("text", ["LOADING x", "BUSY x", "MASTERDOWN x", "CLUSTERDOWN x", "TRYAGAIN x", "ASK 1 a:2"])
def test_temporary_server_errors_are_marked_transient(text: str) -> None:
    assert from_reply(text, verb="verb").passes


@pytest.mark.parametrize("text", ["MOVED 1 a:2", "BUSYGROUP x", "NOPERM x", "WRONGTYPE x", *sorted(REFUSALS)])
def test_permanent_server_errors_are_not_marked_transient(text: str) -> None:
    assert not from_reply(text, verb="verb").passes


@pytest.mark.parametrize(
    ("text", "kind", "named"),
    [
        ("EMQSTATE not dead", Refusal.NOT_DEAD, ""),
        ("EMQSTATE flow add JOB1 has no copy", Refusal.NO_FLOW_COPY, ""),
        ("EMQSTATE flow add JOB1 not a parent", Refusal.FLOW_ID_TAKEN, "JOB1"),
        ("EMQSTATE complete job not native", Refusal.LEFT_TO_SCRIPT, ""),
        ("MOVED 3999 127.0.0.1:6381", Refusal.MOVED, "3999 127.0.0.1:6381"),
        ("MOVED 3999 :6381", Refusal.MOVED, "3999 :6381"),
        ("NOPERM User u has no permissions to run the 'EMQ.CLAIM' command", Refusal.NATIVE_DENIED, "EMQ.CLAIM"),
        ("NOPERM User u has no permissions to access the 'emq:{q}:wake' key", Refusal.OTHER_DENIED, ""),
        ("ERR CROSSSLOT Keys in request don't hash to the same slot", Refusal.CROSS_SLOT, ""),
        ("BUSYGROUP x", Refusal.OTHER, ""),
    ],
)
def test_decode_refusal_returns_the_error_kind_and_detail(text: str, kind: Refusal, named: str) -> None:
    assert decode_refusal(text) == (kind, named)


PACKAGE = lua_files.FOLDER.parents[1]
MAY_READ_WORDING = (
    "protocol/errors.py",
    "conformance/scenarios/",  # they check the wording
    *("app/payload/adapted_types.py", "app/payload/value_errors.py"),  # msgspec's errors differ in nothing else
)
WORDING = re.compile(r"\.reply\b|\b(error|hello|answer)\.text\b|\bstr\((error|answer)\)|^[\w.]*(error|reason)$")
BEGINNING = re.compile(r"'(EMQ[A-Z]|ERR |NOPERM|NOAUTH|NOSCRIPT|MOVED |ASK |OOM|LOADING|READONLY|cancelled'|stalled')")


def wording_read_in(source: str) -> Iterator[str]:
    """The expressions that look into the text of an error."""
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Call(func=ast.Attribute(value=text, attr="startswith" | "endswith" | "find"), args=[part, *_]):
                found = WORDING.search(ast.unparse(text)) or BEGINNING.search(ast.unparse(part))
            case ast.Call(func=ast.Attribute(attr="match" | "fullmatch" | "search"), args=[*_, text]):
                found = WORDING.search(ast.unparse(text))
            case ast.Compare(
                left=part, ops=[ast.In() | ast.NotIn()], comparators=[ast.Call() | ast.Attribute() as text]
            ):
                found = WORDING.search(ast.unparse(text))
            case _:
                continue
        if found:
            yield ast.unparse(node)


@pytest.mark.parametrize(
    "code", ["error.reply.endswith('dead')", "job in error.reply", "'x' in str(error)", "text.startswith('NOPERM')"]
)
def test_source_scan_detects_code_that_matches_on_error_text(code: str) -> None:
    assert list(wording_read_in(code)) == [code]


@pytest.mark.slow
def test_only_allowed_modules_match_on_error_text() -> None:
    sources = {file.relative_to(PACKAGE).as_posix(): file.read_text() for file in PACKAGE.rglob("*.py")}
    found = {
        (name, code)
        for name, source in sources.items()
        if not name.startswith(MAY_READ_WORDING) and re.search(r"\.reply|with\(|str\(error|search\(|match\(", source)
        for code in wording_read_in(source)
    }
    # Python's own TimeoutError tells a TLS handshake from a connect by its text alone.
    assert found == {("wire/sockets.py", "'handshake' in str(error)")}


def test_memo_full_error_on_signal_is_reworded_without_internal_terms() -> None:
    error = from_reply("EMQSTATE memo is full", verb="signal", subject="JOB1")
    assert (type(error), error.reply) == (StateError, "EMQSTATE memo is full")
    assert re.fullmatch("job JOB1 has no room for this signal: .*; send a smaller value.*", str(error))
    assert "memo" not in str(error)
