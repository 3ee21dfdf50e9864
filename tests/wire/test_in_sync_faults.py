"""With the default URL, sends go on beside a sound primary whatever its replicas do, and a failover loses no job."""

import shutil
import threading
from contextlib import contextmanager
from functools import partial

import pytest

from echomq.app.inspect.refused_writes import refusals
from echomq.errors import ReplicationError
from echomq.wire import in_sync, replication
from echomq.wire.server_warnings import acl_advice
from echomq.wire.url import parse_url
from support.apps import live_worker
from support.deployments.certificates import Authority
from support.replica_scenes import calls_of, frozen, own_route, wait_for_offsets
from support.servers import Kind, find_binary, wait_until

pytestmark = pytest.mark.slow

RELEASE = pytest.mark.release
needs_redis = pytest.mark.skipif(find_binary(Kind.REDIS) is None, reason="no Redis here")


@pytest.fixture
def patient(monkeypatch):
    """On a busy machine, hearing from the Sentinels can take longer than a send waits by default."""
    monkeypatch.setattr(replication, "LEAST_PATIENCE_S", 40)


@pytest.fixture
def hasty(monkeypatch):
    """With `patience=0`, a send fails soon after the time at which a replica would have been left out."""
    monkeypatch.setattr(replication, "LEAST_PATIENCE_S", 3.5)


def goes_on_without(send, fault, *, left=0):
    """Check that no send fails, that the replica is left out, and that a delayed job still runs."""
    send.send_until_it_counts(left + 1)
    with live_worker(send.mq), fault:
        send.send_until_it_counts(left)
        assert send.job.after(0.1).enqueue().get(timeout=40) is None


@contextmanager
def killed(*nodes):
    for node in nodes:
        node.kill9()
    yield


def loads_slowly(replica, primary, slot_tag="x"):
    """Restart a replica without its data, which it then takes many minutes to load."""
    primary.execute("CONFIG", "SET", "rdbcompression", "no")
    primary.execute("MSET", *(word for n in range(500) for word in (f"{{{slot_tag}}}{n}", "x" * 2_000)))
    replica.kill9()
    (replica.folder / "dump.rdb").unlink(missing_ok=True)
    replica.configure("key-load-delay 900000", "loading-process-events-interval-bytes 1024")
    replica.start()
    wait_until(lambda: replica.info("persistence")["loading"] == "1", what="the replica loads")


@pytest.mark.usefixtures("patient")
class TestSendsGoOn:
    @pytest.mark.parametrize("fault", [frozen, pytest.param(killed, marks=RELEASE)])
    def test_cluster_s_replica_goes(self, start_cluster, new_sender, queue, fault):
        cluster = start_cluster(replicas=1)
        primary = cluster.primary_of(queue)
        goes_on_without(new_sender(cluster.url), fault(*cluster.replicas_of(primary)))

    @pytest.mark.parametrize("fault", [pytest.param(frozen, marks=RELEASE), killed])
    def test_one_of_two_replicas_goes_behind_sentinel(self, start_sentinels, new_sender, fault):
        servers = start_sentinels(replicas=2)
        goes_on_without(new_sender(servers.url), fault(servers.nodes[2]), left=1)

    @needs_redis
    @pytest.mark.extra
    @pytest.mark.skipif(shutil.which("openssl") is None, reason="no openssl here to make certificates")
    @pytest.mark.parametrize("on", ["sentinel", pytest.param("cluster", marks=RELEASE)])
    def test_replica_freezes_on_redis_7_with_tls_and_the_manual_s_acl(self, request, new_sender, queue, tmp_path, on):
        authority = Authority(tmp_path)
        authority.found()
        authority.sign("server", "IP:127.0.0.1")
        start = request.getfixturevalue("start_cluster" if on == "cluster" else "start_sentinels")
        servers = start(Kind.REDIS, replicas=1, tls=tmp_path)
        rules = acl_advice(parse_url("valkey://app@host")).split()[4:]
        for node in servers.nodes:
            node.execute("ACL", "SETUSER", "app", "on", ">pw", *rules)
        primary = servers.primary_of(queue) if on == "cluster" else servers.primary
        send = new_sender(f"{servers.url.replace('//', '//app:pw@')}?ssl_ca_certs={tmp_path / 'ca.pem'}")
        goes_on_without(send, frozen(next(node for node in servers.nodes if node.follows(primary))))

    def test_replica_dies_while_the_sentinels_list_six_that_were_replaced(self, start_sentinels, new_sender):
        servers = start_sentinels(replaced=6)
        goes_on_without(new_sender(servers.url), killed(servers.nodes[1]))

    def test_replica_dies_with_one_of_two_sentinels(self, start_sentinels, new_sender):
        servers = start_sentinels(sentinels=2)
        goes_on_without(new_sender(servers.url), killed(servers.nodes[1], servers.sentinels[1]))

    def test_replica_dies_while_the_first_sentinel_is_cut_off(self, network, start_sentinels, new_sender, monkeypatch):
        monkeypatch.setattr("echomq.wire.sentinels._LISTEN_S", 600)
        servers = start_sentinels(proxy=network.proxy)
        (send := new_sender(servers.url)).send_until_it_counts(1)
        split(network, servers, servers.sentinels[:1], has_senders=False)
        goes_on_without(send, killed(servers.nodes[1]))

    def test_most_sentinels_die_after_the_replica_and_only_new_processes_fail(
        self, start_sentinels, new_sender, monkeypatch
    ):
        servers = start_sentinels()
        steady = new_sender(servers.url)
        with monkeypatch.context() as patch:
            patch.setattr(in_sync, "_RECENT_S", 600)  # so that a pause of the machine doesn't make it a new process
            goes_on_without(steady, killed(servers.nodes[1]))
            for sentinel in servers.sentinels[1:]:
                sentinel.kill9()
            wait_until(lambda: steady() and min(peers_silence_ms(servers.sentinels[0])) > 5_500)
        monkeypatch.setattr(replication, "LEAST_PATIENCE_S", 0)
        with pytest.raises(ReplicationError, match="the network may be split, as too few Sentinels answer"):
            new_sender(servers.url, patience=0)()

    @pytest.mark.parametrize(("near", "delay_s"), [(0, 0.1), (1, 0.1), pytest.param(0, 1.25, marks=RELEASE)])
    def test_far_or_lagging_replica_is_left_out_until_it_keeps_up(
        self, network, start_sentinels, new_sender, near, delay_s
    ):
        servers = start_sentinels(replicas=near + 1, sentinels=0)
        route, send = own_route(network, servers.nodes[-1], servers.primary), new_sender(servers.url)
        send.send_until_it_counts(near + 1)
        route.delay_s = delay_s
        send.send_until_it_counts(near)
        send.mq.enqueue_many(send.job.s() for _ in range(1_000))
        route.delay_s = 0
        send.send_until_it_counts(near + 1)

    def test_migration_tool_that_reports_once_a_second_is_left_out(self, start_sentinels, new_sender):
        primary, over = start_sentinels(replicas=0, sentinels=0).primary, threading.Event()

        def report(tool):
            while not over.wait(1):
                tool.send("REPLCONF", "ACK", int(primary.info()["master_repl_offset"]) or 1)

        send = new_sender(primary.url)
        with primary.client() as tool:
            tool.send("PSYNC", "?", -1)
            (thread := threading.Thread(target=report, args=(tool,))).start()
            try:
                send.send_until_it_counts(1)
                send.send_until_it_counts(0)
            finally:
                over.set()
                thread.join()

    @pytest.mark.parametrize("on", ["sentinel", "cluster"])
    def test_replica_that_loads_its_data_delays_no_new_process(self, request, new_sender, queue, on):
        servers = request.getfixturevalue("start_cluster" if on == "cluster" else "start_sentinels")(replicas=1)
        primary = servers.primary_of(queue) if on == "cluster" else servers.primary
        replica = next(node for node in servers.nodes if node.follows(primary))
        (steady := new_sender(servers.url)).send_until_it_counts(1)
        loads_slowly(replica, primary, queue)
        steady.send_until_it_counts(0)
        (new := new_sender(servers.url))()
        assert not new.has_ever_counted_one
        replica.kill9()
        primary.execute("FLUSHALL")

    def test_full_synchronisation_delays_no_new_process(self, start_sentinels, new_sender):
        servers = start_sentinels()
        primary, replica = servers.nodes
        primary.execute("CONFIG", "SET", "repl-diskless-sync-delay", 600)
        replica.kill9()
        (replica.folder / "dump.rdb").unlink(missing_ok=True)
        replica.start()
        wait_until(lambda: "wait_bgsave" in primary.info().get("slave0", ""))
        (new := new_sender(servers.url))()
        assert not new.has_ever_counted_one

    def test_old_primary_that_is_not_yet_a_replica_delays_no_new_process(self, start_sentinels, new_sender):
        servers = start_sentinels()
        new = servers.fail_over(coordinated=False, wait=False)
        servers.wait(lambda: set(servers.named_primaries()) == {new}, "all Sentinels know")
        (send := new_sender(servers.url))()
        assert not send.has_ever_counted_one or new.info()["connected_slaves"] == "1"


def peers_silence_ms(sentinel):
    peers = sentinel.execute("SENTINEL", "SENTINELS", "main")
    return [int(peer[peer.index(b"last-ok-ping-reply") + 1]) for peer in peers]


def split(network, servers, near, *, has_senders=True):
    """Cut the links between the `near` servers and Sentinels and all others. Senders are near, or else reach both."""
    names = []
    for node in near:
        port = b"%d\r\n" % node.port
        names += [f"sentinel-{node.id[:8]}".encode(), b"listening-port\r\n$%d\r\n%b" % (len(port) - 2, port)]

    def is_cut(is_near, first):
        if b"echomq:" in first:
            return has_senders and not is_near
        return any(name in first for name in names) != is_near

    for node in (*servers.nodes, *servers.sentinels):
        network.routes[node.port].is_cut = partial(is_cut, node in near)


class TestNoJobIsLost:
    @pytest.mark.deadline(240)
    @pytest.mark.parametrize(
        ("replicas", "sentinels", "near_sentinels", "has_stock_timeouts"),
        [
            pytest.param(1, 3, 1, False, id="one replica"),
            pytest.param(2, 3, 1, False, id="a replica stays with the primary"),
            pytest.param(1, 5, 2, False, id="two against three with a quorum of two"),
            pytest.param(1, 3, 1, True, id="one replica, stock timeouts", marks=RELEASE),
            pytest.param(2, 3, 1, True, id="a replica stays with the primary, stock timeouts", marks=RELEASE),
        ],
    )
    def test_split_behind_sentinel(
        self, network, start_sentinels, new_sender, hasty, replicas, sentinels, near_sentinels, has_stock_timeouts
    ):
        servers = start_sentinels(replicas=replicas, sentinels=sentinels, quorum=2, proxy=network.proxy)
        old, far, *near_replicas = servers.nodes
        servers.wait_acquainted()
        steady, late = (new_sender(servers.url, patience=0) for _ in range(2))
        with steady.sending(may_fail=True):
            wait_until(lambda: steady.confirmed and steady.count == replicas)
            split(network, servers, [old, *near_replicas, *servers.sentinels[:near_sentinels]])
            for sentinel in servers.sentinels:
                sentinel.execute(
                    "SENTINEL", "SET", "main", "down-after-milliseconds", 30_000 if has_stock_timeouts else 3_000
                )
                if has_stock_timeouts:
                    sentinel.execute("SENTINEL", "DEBUG", "info-period", 10_000, "publish-period", 2_000)
            old.execute("CONFIG", "SET", "repl-timeout", 60 if has_stock_timeouts else 5)
            servers.wait(lambda: f"port={far.port}," not in str(old.info()), "the primary forgets the replica", 90)
            with pytest.raises(ReplicationError, match="the network may be split"):
                late()
            servers.wait(lambda: far.info()["role"] == "master", "the far side promotes its replica")
            for sentinel in servers.sentinels:
                sentinel.execute("SENTINEL", "SET", "main", "down-after-milliseconds", 600_000)
            before = len(steady.confirmed)
            for route in network.routes.values():
                route.is_cut = lambda _: False
            wait_until(lambda: len(steady.confirmed) > before + 3, what="sends resume")
        assert steady.lost_on(far) == []

    def test_split_of_a_cluster(self, start_cluster, new_sender, queue, hasty):
        cluster = start_cluster(replicas=1)
        primary = cluster.primary_of(queue)
        (replica,) = cluster.replicas_of(primary)
        steady, late = (new_sender(cluster.url, patience=0) for _ in range(2))
        wait_for_offsets(primary, 1)
        for sender in (steady, late):
            wait_until(lambda sender=sender: sender.tries() and sender.count == 1)
        with frozen(*(node for node in cluster.nodes if node is not primary)):
            with pytest.raises(ReplicationError, match="too few of the cluster's primaries answer"):
                steady()
            assert "the network may be split" in refusals(steady.mq.connection(), [[queue]])[queue], "health fails"
            primary.execute("CLIENT", "KILL", "TYPE", "replica")
            late.forget()
            with pytest.raises(ReplicationError, match="the network may be split"):
                late()
        assert steady.lost_on(replica) == []

    @pytest.mark.parametrize(("replicas", "query"), [(1, ""), (2, "?replicas=1")])
    def test_crash_while_a_replica_is_behind(self, network, start_sentinels, new_sender, monkeypatch, replicas, query):
        monkeypatch.setattr(in_sync, "_LEAVE_OUT_S", 600)  # however busy the machine, the lag counts as brief
        primary, replica, *others = start_sentinels(replicas=replicas, sentinels=0).nodes
        route = own_route(network, replica, primary)
        (send := new_sender(f"valkey://{primary.address}{query}", patience=0)).send_until_it_counts(replicas)
        with send.sending(may_fail=True):
            route.held = ("replication",)
            wait_until(lambda: primary.execute("DBSIZE") > replica.execute("DBSIZE") and calls_of("wait", primary))
            confirmed, waits = len(send.confirmed), calls_of("wait", primary)
            wait_until(lambda: calls_of("wait", primary) > waits or len(send.confirmed) > confirmed + 3)
            primary.kill9()
        assert [job_id for node in (replica, *others) for job_id in send.lost_on(node)] == []

    @pytest.mark.deadline(180)
    @pytest.mark.parametrize("on", ["sentinel", "cluster"])
    @pytest.mark.parametrize("restarts", [False, pytest.param(True, marks=RELEASE)])
    def test_failover_by_hand_or_rolling_restart(self, request, new_sender, queue, monkeypatch, patient, on, restarts):
        if not restarts:
            monkeypatch.setattr(in_sync, "_LEAVE_OUT_S", 30)  # on a busy machine, the Sentinels' news can take long
        start = request.getfixturevalue("start_cluster" if on == "cluster" else "start_sentinels")
        servers = start(replicas=2 if restarts and on == "sentinel" else 1)
        old = servers.primary_of(queue) if on == "cluster" else servers.primary
        steady, new_ones = new_sender(servers.url, patience=40), new_sender(servers.url, patience=40)
        steady.send_until_it_counts(len(replicas := [node for node in servers.nodes if node.follows(old)]))
        with steady.sending(), new_ones.sending(forgets=True):
            for node in (*replicas, *getattr(servers, "sentinels", ())) if restarts else ():
                node.restart()
                servers.wait_healthy()
                wait_for_offsets(old, len(replicas))
                wait_until(lambda: steady.count == len(replicas))
            new = servers.fail_over(old, coordinated=False, **({"wait": restarts} if on == "sentinel" else {}))
            if restarts:
                old.restart()
                servers.wait_healthy()
            sent = len(steady.confirmed)
            wait_until(lambda: len(steady.confirmed) > sent + 3)
        assert steady.lost_on(new) + new_ones.lost_on(new) == []

    def test_split_behind_a_single_address_loses_jobs_unless_replicas_is_set(
        self, network, start_sentinels, new_sender
    ):
        primary, replica = start_sentinels(sentinels=0).nodes
        route, url = own_route(network, replica, primary), f"valkey://{primary.address}"
        (send := new_sender(url)).send_until_it_counts(1)
        route.is_cut = lambda _: True
        lost = send()
        assert lost in send.lost_on(replica)
        with pytest.raises(ReplicationError):
            new_sender(f"{url}?replicas=1", patience=3)()
