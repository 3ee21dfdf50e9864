"""A web route can return a job's handle. The reply has its id and queue, and nothing of its app."""

import json
from dataclasses import asdict

import fastapi
import flask
import pydantic
import pytest

from echomq import EchoMQ, Job, chain
from echomq.errors import SerializationError
from support.web import by_asgi, by_wsgi


@pytest.fixture
def send(mq: EchoMQ):
    return mq.job(name="send")(lambda number: number)


def reply_of(route, model=None):
    app = fastapi.FastAPI()
    app.get("/", response_model=model)(route)
    return json.loads(by_asgi(app).body)


def stored(mq: EchoMQ, queue: str) -> dict[str, object]:
    """Return the reply that describes the only job in the queue."""
    (job,) = mq.inspect.jobs(queue)
    return {"id": job.id, "name": "send", "queue": queue, "duplicate": False, "keeps_result": True}


@pytest.mark.parametrize("model", [None, Job, Job[int], object])
def test_fastapi_route_returns_a_handle(mq, queue, send, model):
    assert reply_of(lambda: send.enqueue(1), model) == stored(mq, queue)


def test_fastapi_route_returns_a_handle_that_was_made_from_an_id(mq, queue, send):
    job_id = send.enqueue(1).id
    assert reply_of(lambda: [send.handle(job_id)], list[Job[int]]) == [stored(mq, queue)]
    assert reply_of(lambda: mq.handle(job_id)) == stored(mq, queue) | {"name": ""}


def test_fastapi_route_returns_the_handles_of_a_flow(mq, send):
    reply = reply_of(lambda: chain(send.s(1), send.s(2)).enqueue())
    (child,) = reply["children"]
    assert [mq.handle(each["job"]["id"]).state() for each in (child, reply)] == ["pending", "awaiting_children"]


def test_schema_of_a_handle_has_the_types_of_its_fields():
    fields = pydantic.TypeAdapter(Job[int]).json_schema(mode="serialization")["properties"]
    assert {name: field["type"] for name, field in fields.items()} == {
        **dict.fromkeys(("id", "name", "queue"), "string"),
        **dict.fromkeys(("duplicate", "keeps_result"), "boolean"),
    }


def test_flask_writes_a_handle_as_json(mq, queue, send):
    app = flask.Flask(__name__)
    app.get("/")(lambda: {"job": send.enqueue(1)})
    assert json.loads(by_wsgi(app).body) == {"job": stored(mq, queue)}


def test_handle_is_still_refused_as_an_argument_where_it_would_arrive_as_a_dict(mq, queue, send):
    job = send.enqueue(1)
    with pytest.raises(SerializationError, match="the object's id"):
        send.enqueue(job)
    assert asdict(job) == stored(mq, queue)
