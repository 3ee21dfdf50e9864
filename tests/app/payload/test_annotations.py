"""An annotation that only a type checker can resolve does not spoil a function's others."""

from __future__ import annotations

from pathlib import Path

import pytest

from support.servers import Server
from support.subprocesses import python

UNKNOWN = "Connection"

PROGRAM = f"""
from dataclasses import dataclass
from echomq import Depends, EchoMQ, Worker
mq = EchoMQ()

@dataclass
class Invoice:
    total: int

def connect(settings: {UNKNOWN} = Depends(lambda: None)) -> {UNKNOWN}: ...

@mq.job
def bill(draft: Invoice, db: {UNKNOWN} = Depends(connect)) -> Invoice:
    return Invoice(draft.total + 1)

job = bill.enqueue(Invoice(7))
Worker(mq, burst=True).run()
print(job.get())
"""


@pytest.mark.slow
def test_unresolvable_annotation_does_not_affect_other_argument_and_result_types(
    server: Server, tmp_path: Path
) -> None:
    done = python("-c", PROGRAM, folder=tmp_path, ECHOMQ_URL=server.url)
    assert done.stdout == "Invoice(total=8)\n", done.stderr
