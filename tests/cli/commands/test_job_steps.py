"""`echomq job` on a job that resumes."""

from __future__ import annotations

from echomq import EchoMQ
from support.cli_fixtures import RunCli
from support.resuming_order import BILL, ENTRIES, waiting_order
from support.servers import Server


def test_steps_are_listed_but_their_values_need_the_payload_flag(
    run_cli: RunCli, cli_server: Server, queue: str
) -> None:
    with EchoMQ(cli_server.url, default_queue=queue) as mq:
        job = waiting_order(mq)
    plain, whole = run_cli("job", job.id).out, run_cli("job", job.id, "--payload").out
    for text in ("it waits for signal <i>review</i>", f"step {BILL}: ", "signal late: timed out", "pack: sent 2 jobs"):
        assert text in plain
    assert ("step card: 11 bytes" in plain, 'step card: "4111 1111"' in whole) == (True, True)
    assert not any(word in plain for word in ("4111", "runs at", "memo", "reached", "due_ms"))
    document = run_cli("job", job.id, "--json")
    assert sorted((each["kind"], each["name"]) for each in document.json["steps"]) == sorted(ENTRIES)
    assert "4111" not in document.out
    assert run_cli("job", job.id, "--json", "--payload").json["step_values"]["cursor:rows"] == "17"
    assert run_cli("queues", queue, "--json").json["queues"][0]["next_run_ms"] is None
