"""Uses of batch functions that a type checker must reject: see `wrong.py`."""

from __future__ import annotations

from echomq import EchoMQ, current_jobs

mq = EchoMQ("valkey://localhost")


@mq.batch(queue="ml", size=64)
def embed(texts: list[str], language: str) -> list[list[float] | ValueError]:
    print(current_jobs().id)  # wrong
    return [ValueError(language) for _ in texts]


def takes_one(row: int) -> list[int]:
    return [row]


def returns_one(rows: list[int]) -> int:
    return len(rows)


def uses() -> str:
    mq.batch(queue="rows")  # wrong
    mq.batch(queue="rows", size="5")  # wrong
    mq.batch(queue="rows", size=5, timeot=1)  # wrong
    mq.batch(queue="rows", size=5)(takes_one)  # wrong
    mq.batch(queue="rows", size=5)(returns_one)  # wrong
    embed.enqueue(["one", "two"], "en")  # wrong
    embed.enqueue("one")  # wrong
    embed.enqueue("one", language=5)  # wrong
    embed("one", "en")  # wrong
    return embed.enqueue("one", "en").get()[0]  # wrong
