"""A page in FastAPI that shows an answer as it is made. Start it, and a worker in another terminal:

    pip install . fastapi uvicorn
    export SECRET_KEY=$(openssl rand -hex 32)
    uvicorn examples.fastapi_answers.web:app
    python -m examples.fastapi_answers.tasks

Ask at http://localhost:8000. While the answer comes, reload the page, or `kill -9` a process and start it again.
"""

import hmac
import os
import secrets
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Annotated

from examples.fastapi_answers.tasks import answer, mq
from fastapi import Body, Cookie, FastAPI, Header, HTTPException, Response
from fastapi.responses import FileResponse, StreamingResponse

from echomq import SSE_HEADERS

KEY = os.environ.get("SECRET_KEY") or secrets.token_hex()  # set it, or a ticket is valid only in one process


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncGenerator[None]:
    async with mq:
        yield


app = FastAPI(lifespan=lifespan)


def signature(job_id: str) -> str:
    return hmac.new(KEY.encode(), job_id.encode(), "sha256").hexdigest()


@app.get("/")
async def page() -> FileResponse:
    return FileResponse(Path(__file__).with_name("page.html"))


@app.post("/answers", status_code=201)
async def ask(question: Annotated[str, Body(embed=True, min_length=1, max_length=500)], response: Response) -> str:
    job = await answer.aenqueue(question)
    # A job's id is no secret, so whoever asked gets a ticket. With accounts, store the id with its user instead.
    response.set_cookie("ticket", signature(job.id), max_age=3_600, path=f"/answers/{job.id}", httponly=True)
    return job.id


@app.get("/answers/{job_id}")
async def listen(
    job_id: str, ticket: Annotated[str, Cookie()] = "", last_event_id: Annotated[str | None, Header()] = None
) -> StreamingResponse:
    if not hmac.compare_digest(ticket.encode(), signature(job_id).encode()):
        raise HTTPException(404, "there is no such answer")
    # After the timeout, the browser connects again. Without one, a listener could keep uvicorn from ever stopping.
    body = answer.handle(job_id).stream(timeout=60).sse(last_event_id)
    return StreamingResponse(body, media_type="text/event-stream", headers=SSE_HEADERS)
