"""Rows of a database on another host never go to an embedded server that nobody has asked for."""

import socket

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import Session

from echomq import EchoMQ, InvalidInputError
from echomq.outbox import Outbox

pytestmark = pytest.mark.slow  # needs psycopg, which `make test` does not install

REFUSAL = "is on db.invalid.*ECHOMQ_URL.*ECHOMQ_EMBEDDED=1"


class ReachedError(Exception):
    """The outbox has tried to connect to its database."""


@pytest.fixture(autouse=True)
def bare(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name in ("ECHOMQ_HOME", "ECHOMQ_EMBEDDED", "PGHOST"):
        monkeypatch.delenv(name, raising=False)


def engine_at(place):
    def connect():
        raise ReachedError

    return sa.create_engine(f"postgresql+psycopg://app@{place}", creator=connect)


@pytest.mark.parametrize("place", ["db.invalid/shop", "/shop?host=db.invalid", "/shop"])
def test_rows_are_neither_added_nor_sent(tmp_path, monkeypatch, place):
    monkeypatch.setenv("PGHOST", "db.invalid" if place == "/shop" else "localhost")
    mq, engine = EchoMQ(), engine_at(place)
    outbox, work = Outbox(mq, engine), mq.job(name="work")(lambda: None)
    for use in (outbox.flush, lambda: outbox.add(Session(engine), work.s())):
        with pytest.raises(InvalidInputError, match=REFUSAL):
            use()
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("host", ["", "localhost", "127.0.0.1", "::1", "/run/postgresql", socket.gethostname()])
def test_database_on_this_machine_is_accepted(host):
    with pytest.raises(ReachedError):
        Outbox(EchoMQ(), engine_at(f"/shop?host={host}")).flush()


@pytest.mark.parametrize("options", [{"url": "unix:///nowhere"}, {"embedded": True}, {"home": "data"}], ids=str)
def test_server_that_was_chosen_is_accepted(options):
    with pytest.raises(ReachedError):
        Outbox(EchoMQ(**options), engine_at("db.invalid/shop")).flush()


def test_eager_mode_needs_no_server():
    mq = EchoMQ()
    with mq.eager(), pytest.raises(ReachedError):
        Outbox(mq, engine_at("db.invalid/shop")).flush()


def test_sqlite_ignores_the_host_of_postgresql(monkeypatch):
    monkeypatch.setenv("PGHOST", "db.invalid")
    outbox = Outbox(EchoMQ(), sa.create_engine("sqlite:///shop", poolclass=sa.NullPool))
    outbox.create_tables()
    assert outbox.flush() == 0
