"""What is written out by hand for each option agrees with the table."""

from __future__ import annotations

from dataclasses import fields
from typing import Any

import typer

from echomq import Dedup, EchoMQ
from echomq.app.client.send_options import BY_KEYWORD, OPTIONS, Place, SendOptions, SendOptionsDict, Use
from echomq.app.jobs.decorator_options import Callbacks, JobOptions, JobOptionsDict
from echomq.app.payload.encoding import Envelope
from echomq.cli import program


def names(kind: Any) -> set[str]:
    return {each.name for each in fields(kind)}


def test_options_table_matches_the_typed_dicts_option_classes_and_cli_flags() -> None:
    assert SendOptionsDict.__annotations__.keys() == BY_KEYWORD.keys()
    assert names(SendOptions) - {"before_hooks", "receipt", "aliases", "added_for"} == {each.name for each in OPTIONS}
    on_jobs = {keyword for keyword, each in BY_KEYWORD.items() if each.uses & (Use.JOB | Use.CODE)}
    assert JobOptionsDict.__annotations__.keys() & BY_KEYWORD.keys() == on_jobs | names(Callbacks) - {"options"}
    assert {each.name for each in OPTIONS if Use.CODE in each.uses} <= names(JobOptions)
    in_payload = {each.name for each in OPTIONS if each.place in (Place.ENVELOPE, Place.ENVELOPE_END)}
    assert in_payload <= set(Envelope.__struct_fields__)
    command: Any = typer.main.get_command(program.build())
    flags = {each.name: each.opts for each in command.commands["send"].params}
    for keyword in BY_KEYWORD:
        assert f"--{keyword.replace('_', '-')}" in flags[keyword]


def test_the_fields_of_an_envelope_keep_their_order() -> None:
    """Workers of several versions compare the templates of schedules as bytes."""
    job = EchoMQ("valkey://127.0.0.1").job(name="a", on_dead="b")(lambda: None)
    call = job.options(meta={}, result_ttl=1, timeout=2, max_attempts=3, dedup=Dedup("k", replace=True)).s()
    assert call.encoded.endswith(
        b'"max_attempts":3,"timeout_ms":2000,"result_ttl_ms":1000,"meta":{},"at_ms":false,"on_dead":"b"}'
    )


def test_updated_options_do_not_inherit_cached_properties() -> None:
    first = SendOptions().updated({"timeout": 1})
    assert (first.is_bulk, first.envelope_fields) == (True, {"timeout_ms": 1_000})
    second = first.updated({"timeout": 2, "lane": "a"})
    assert (second.is_bulk, second.envelope_fields) == (False, {"timeout_ms": 2_000})
