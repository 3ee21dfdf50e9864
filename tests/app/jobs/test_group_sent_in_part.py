"""If a group is sent in part, its error keeps its type and has the handles of the members that were sent."""

from __future__ import annotations

import asyncio

import pytest

from echomq import chain, group
from echomq.errors import EnqueueManyError, ServerError
from echomq.protocol.keys import keys
from support.apps import burst


@pytest.mark.table
@pytest.mark.parametrize(
    "send", [lambda it: it.enqueue(), lambda it: asyncio.run(it.aenqueue())], ids=["sync", "async"]
)
@pytest.mark.parametrize(
    ("members", "kind", "sent"),
    [
        ("refused flow, flow", ServerError, []),
        ("flow, call, flow, refused flow, flow", ServerError, [0, 2]),
        ("call, flow, refused call, call", EnqueueManyError, [0, 1, 3]),
        ("ordered flow, refused flow, call", EnqueueManyError, [0, 2]),
    ],
)
def test_error_names_exactly_the_members_that_run(mq, server, queue, send, members, kind, sent):
    ran, members = [], members.split(", ")
    last = mq.job(name="last")(lambda number: ran.append(number) or number)
    first = mq.job(name="first")(lambda: None)
    ordered = mq.job(name="ordered", lane="17", lane_ordered=True)(lambda: None)

    def member(number, words):
        call = last.options(queue=f"{queue}-other" if "refused" in words else queue).s(number)
        return chain((ordered if "ordered" in words else first).s(), call) if "flow" in words else call

    with server.client() as client:
        client.execute("SET", broken := keys(f"{queue}-other").pending, "of the wrong type")
        with pytest.raises(kind) as raised:
            send(group(member(*each) for each in enumerate(members)))
        client.execute("DEL", broken)
    burst(mq)
    assert [job.get(0) for job in raised.value.added] == sorted(ran) == sent
    assert raised.value.__notes__[-1].startswith(f"{len(sent)} of the group's {len(members)} members were sent")
