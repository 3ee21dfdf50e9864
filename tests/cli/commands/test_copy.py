"""`echomq copy` makes an exact copy, refuses unsafe ones, and notices changes."""

from __future__ import annotations

import pytest

from echomq import EchoMQ, chain, jobs, mint, workers
from echomq.cli.commands.copy import _Progress
from echomq.protocol.keys import keys
from echomq.protocol.verbs import admin
from support import embedded
from support.apps import burst
from support.servers import wait_until


@pytest.fixture
def other(start_server):
    return start_server()


@pytest.fixture
def at_step(monkeypatch):
    """Functions by the name of a step. Each is called once, when the step begins."""
    actions = {}
    monkeypatch.setattr(_Progress, "show", lambda _, step, *__: actions.pop(step, lambda: None)())
    return actions


def contents(server):
    with server.client() as raw:

        def value(key):
            match raw.execute("TYPE", key):
                case "hash" | b"hash":
                    flat = raw.execute("HGETALL", key)
                    return dict(zip(flat[::2], flat[1::2], strict=True))
                case "zset" | b"zset":
                    return raw.execute("ZRANGE", key, 0, -1, "WITHSCORES")
                case "list" | b"list":
                    return raw.execute("LRANGE", key, 0, -1)
                case "set" | b"set":
                    return set(raw.execute("SMEMBERS", key))
            return raw.execute("GET", key)

        return {key: (value(key), raw.execute("PEXPIRETIME", key)) for key in raw.execute("KEYS", "emq:*")}


def test_large_and_binary_keys_of_every_type_are_copied_with_their_expiries(run_cli, shop, server, other):
    job, many = shop.put(), [b"\xff\0%d" % n for n in range(2_600)]
    shop.raw.execute("RPUSH", shop.keys.subkey(job, "logs"), *many)
    shop.raw.execute("SADD", shop.keys.declared, *many)
    shop.raw.execute("HSET", shop.keys.job_history("ü"), *many)
    shop.raw.execute("ZADD", shop.keys.history, "inf", "x", *(w for n, m in enumerate(many) for w in (str(n / 7), m)))
    shop.raw.execute("SET", shop.keys.subkey(job, "result"), b"\xfe" * 2_000_000, "EX", 900)
    shop.raw.execute("SET", f"{shop.keys.base}receipt:{job}:{'0' * 16}", job, "EX", 600)
    for key in (shop.keys.history, shop.keys.job_history("ü")):
        shop.raw.execute("EXPIRE", key, 900)
    before = contents(server)
    result = run_cli("copy", "--to", other.url, "--json")
    assert (result.code, result.json["queues"], "copying" in result.err) == (0, [shop.queue], True)
    assert contents(other) == before == contents(server)
    with other.client() as raw:
        assert (raw.execute("KEYS", "{emq}:node:*"), raw.execute("HEXISTS", "{emq}:queues", shop.queue)) == ([], 1)


def test_list_and_sorted_set_one_item_longer_than_a_page_are_copied_whole(run_cli, shop, server, other):
    shop.raw.execute("RPUSH", shop.keys.subkey(shop.put(), "logs"), *range(51))
    shop.raw.execute("ZADD", shop.keys.history, *(word for n in range(501) for word in (n, f"job {n}")))
    shop.raw.execute("EXPIRE", shop.keys.history, 3_600)
    assert run_cli("copy", "--to", other.url).code == 0
    assert contents(other) == contents(server)


def test_copying_only_part_of_a_flow_warns_and_exits_3(run_cli, server, other):
    with EchoMQ(server.url) as mq:
        chain(*(mq.remote("step", queue=name).s() for name in ("first", "last"))).enqueue()
    assert run_cli("copy", "lats", "--to", other.url).code == 2
    result = run_cli("copy", "last", "--to", other.url)
    assert (result.code, "not being copied: first" in result.err) == (3, True)
    assert all(key.startswith(b"emq:{last}") for key in contents(other))
    assert run_cli("copy", "first", "--to", other.url).code == 0


@pytest.mark.parametrize("side", ["source", "destination"])
def test_a_live_worker_prevents_the_copy(run_cli, shop, server, other, side):
    shop.put()
    with EchoMQ((server if side == "source" else other).url) as mq:
        mq.run(workers.beat("served", "w", "{}"))
    before, result = contents(other), run_cli("copy", "--to", other.url)
    assert (result.code, f"the {side} has live workers" in result.err, contents(other)) == (1, True, before)


def test_an_existing_queue_is_never_overwritten(run_cli, shop, server):
    shop.put()
    before, result = contents(server), run_cli("copy", "--to", server.url, "--restart")
    assert (result.code, "already has" in result.err, contents(server)) == (1, True, before)
    assert "`echomq obliterate`, passing the destination as --url" in result.err


@pytest.mark.table
@pytest.mark.parametrize("change", ["send", "edit", "delete", "interrupt"])
def test_a_copy_that_fails_can_be_restarted(run_cli, shop, server, other, at_step, change):
    job = shop.put()
    shop.raw.execute("RPUSH", logs := shop.keys.subkey(job, "logs"), "line")
    at_step["auditing"] = {
        "send": shop.put,
        "edit": lambda: shop.raw.execute("HSET", shop.keys.job(job), "payload", "{}"),
        "delete": lambda: shop.raw.execute("DEL", logs),
        "interrupt": interrupt,
    }[change]
    for code in (130 if change == "interrupt" else 1, 1):
        result = run_cli("copy", "--to", other.url)
        assert (result.code, "--restart" in result.err) == (code, True)
    refusal = run_cli("copy", "--url", other.url, "--to", other.url, "--restart").err
    assert all(text in refusal for text in ("only an incomplete copy", f"DEL '{shop.keys.copying}'"))
    assert run_cli("copy", "--to", other.url, "--restart").code == 0
    assert contents(other) == contents(server)


def interrupt():
    raise KeyboardInterrupt


@pytest.mark.parametrize("when", ["before", "deleting the incomplete copy"])
@pytest.mark.parametrize("what", ["job", "schedule"])
def test_restart_deletes_nothing_that_was_sent_to_the_destination(run_cli, shop, server, other, at_step, when, what):
    def send():
        if what == "job":
            return mq.run(jobs.enqueue(shop.queue, early_id, b""))
        return mq.remote("echo", queue=shop.queue).every(hours=1, name="hourly:1").register()

    early_id, at_step["auditing"] = mint(), interrupt
    shop.put()
    assert run_cli("copy", "--to", other.url).code == 130
    with EchoMQ(other.url) as mq:
        at_step[when] = send
        at_step.pop("before", lambda: None)()
        result, name = run_cli("copy", "--to", other.url, "--restart"), early_id if what == "job" else "hourly:1"
    assert (result.code, f"would delete the {what} {name} of queue {shop.queue}" in result.err) == (1, True)
    assert any(key.endswith(name.encode()) for key in contents(other))
    assert "`echomq pause` and `echomq obliterate`" in result.err
    assert ("the copy is incomplete" in result.err) == (when != "before"), "an earlier send stops it before it begins"
    for words in (["pause"], ["obliterate", "--yes"]):
        assert run_cli(*words, shop.queue, "--url", other.url).code == 0
    assert (run_cli("copy", "--to", other.url).code, contents(other)) == (0, contents(server))


@pytest.mark.parametrize(("has_record", "has_worked", "code"), [(True, True, 0), (False, False, 0), (False, True, 1)])
def test_restart_deletes_a_job_that_it_has_copied_or_can_copy(
    run_cli, shop, other, at_step, has_record, has_worked, code
):
    job, at_step["auditing"] = shop.put(), interrupt
    shop.put()
    run_cli("copy", "--to", other.url)
    with other.client() as raw:
        assert raw.execute("TTL", shop.keys.copied) > 86_400
        if not has_record:  # as after a copy by 0.13
            raw.execute("DEL", shop.keys.copied)
    if has_worked:
        shop.run(admin.remove_job(shop.queue, job))
    before = contents(other)
    assert run_cli("copy", "--to", other.url, "--restart").code == code
    assert not code or contents(other) == before


def test_key_that_only_the_source_has_fails_the_copy_although_job_counts_are_equal(run_cli, shop, other, at_step):
    logs = shop.keys.subkey(shop.put(), "logs")
    at_step["auditing"] = lambda: shop.raw.execute("RPUSH", logs, "line")
    result = run_cli("copy", "--to", other.url)
    assert (result.code, "differs" in result.err) == (1, True)


def test_key_that_expires_during_the_copy_does_not_fail_it(run_cli, shop, other, at_step):
    shop.put()
    key = keys(shop.queue).limiter
    at_step["copying"] = lambda: shop.raw.execute("SET", key, 1, "PX", 100)
    at_step["auditing"] = lambda: wait_until(lambda: not shop.raw.execute("EXISTS", key))
    assert run_cli("copy", "--to", other.url).code == 0


@pytest.mark.slow
def test_second_copy_into_a_folder_advises_a_new_folder_and_not_deletion(run_cli, shop):
    shop.put()
    with embedded.folder() as home:
        assert run_cli("copy", "--to-home", str(home)).code == 0
        result = run_cli("copy", "--to-home", str(home))
    assert result.code == 1
    assert result.err.endswith(f"queue {shop.queue}, and queues are never merged: pass a new folder to --to-home\n")


@pytest.mark.slow
def test_cluster_can_be_backed_up_to_a_folder_and_restored(run_cli, cluster, other):
    queues = [cluster.queue_on(primary) for primary in cluster.primaries]
    with EchoMQ(cluster.url) as mq:
        sent = [mq.remote("echo", queue=name).enqueue(name) for name in queues]
    with embedded.folder() as home:
        assert run_cli("copy", "--url", cluster.url, "--to-home", str(home)).code == 0
        assert run_cli("copy", "--from-home", str(home), "--to", other.url).code == 0
    with EchoMQ(other.url, queues=queues) as mq:
        mq.job(name="echo")(lambda text: text)
        burst(mq)
        assert [mq.handle(job.id).get(0) for job in sent] == queues
