"""The job that answers, and its worker: python -m examples.fastapi_answers.tasks"""

import asyncio
from collections.abc import AsyncIterator

from echomq import EchoMQ, Worker

mq = EchoMQ()


async def model(question: str) -> AsyncIterator[str]:
    """Your model's call goes here. This is no model: it says the same to every question, word by word.

    A real one may answer differently when the job runs again. The page then gets `restart`, and clears its text.
    """
    text = f"You asked: {question}\n\nI can't say, but you can reload this page while I write, or kill my worker and "
    text += "start another. Either way, you get every word once and in order."
    for word in text.split(" "):
        await asyncio.sleep(0.15)
        yield f"{word} "


@mq.job(name="answer", queue="answers")
async def answer(question: str) -> AsyncIterator[str]:
    async for token in model(question):
        yield token


if __name__ == "__main__":
    Worker(mq, lease=3).run()  # as `echomq worker`, but a killed worker's jobs go on after seconds, not half a minute
