"""Job ids, the node numbers in them, and the version check between clients (protocol §1, §11)."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from threading import Thread

from echomq.conformance.errors import ContractBrokenError
from echomq.conformance.scenario import scenario
from echomq.conformance.scenario_queue import ScenarioQueue
from echomq.identity import base62, id_format
from echomq.identity.minter import Minter, minter
from echomq.identity.snowflake import EPOCH_MS, unpack
from echomq.protocol.errors import FenceError, IdError
from echomq.protocol.keys import NODE_PREFIX, VERSION
from echomq.protocol.verbs import admission, flows, jobs, lanes

_FOREIGN = "echomq:999.0.0"
_REFUSED_IDS = ("JOBzzzzzzzzzzz", "JOB", "job00000000000", "JOB0000000000!", "ORD00000000000", "JOB000000000000", "")


@scenario("fence", "The version is recorded before any work; a different major version is refused, naming both.")
def _fence(scene: ScenarioQueue) -> None:
    ours = scene.target.fence
    scene.expect(VERSION, scene.raw("GET", VERSION), ours.encode())
    try:
        scene.connector(fence=_FOREIGN)
    except FenceError as error:
        scene.expect("the two versions in the error", (error.ours, error.theirs), (_FOREIGN, ours))
    else:
        raise ContractBrokenError(f"a client with version {_FOREIGN} could connect to a server with version {ours}")
    scene.expect(f"{VERSION} after the refusal", scene.raw("GET", VERSION), ours.encode())


@scenario(
    "identity_vectors",
    "Base62 values and prefixed ids match the protocol's examples, and values of 2^63 or more are refused.",
)
def _vectors(scene: ScenarioQueue) -> None:
    texts = {n: base62.encode(n) for n in (0, 61, 62, 2**63 - 1)}
    wanted = {0: "00000000000", 61: "0000000000z", 62: "00000000010", 2**63 - 1: "AzL8n0Y58m7"}
    scene.expect("the base62 encodings", texts, wanted)
    scene.expect("the encoded USR id", id_format.encode("USR", 274557032793636864), "USR0KHTOWnGLuC")
    parsed = id_format.parse("USR0NgWEfAEJfs")
    scene.expect("the parsed id", (parsed.namespace, parsed.snowflake), ("USR", 320636799581945856))
    for text in ("USRzzzzzzzzzzz", "USRAzL8n0Y58m8", "US00000000000", "usr00000000000"):
        with suppress(IdError):
            id_format.parse(text)
            raise ContractBrokenError(f"{text} was accepted as an id")


@scenario(
    "mint_order", "Ids strictly increase: across threads, beyond 4,096 per millisecond, and when the clock goes back."
)
def _mint_order(scene: ScenarioQueue) -> None:
    clock = [EPOCH_MS + 10]
    fixed_clock_minter = Minter(node=3, clock_ms=lambda: clock[0])
    ids = fixed_clock_minter.mint_many(5_000)
    clock[0] -= 5
    ids += [fixed_clock_minter.mint() for _ in range(10)]
    scene.expect("whether the ids increase in byte order", sorted(set(ids)) == ids, True)
    shared = Minter()
    minted: list[list[str]] = []
    threads = [Thread(target=lambda: minted.append([shared.mint() for _ in range(500)])) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    scene.expect("whether each thread's ids increase", all(part == sorted(part) for part in minted), True)
    scene.expect("the number of distinct ids", len({minted_id for part in minted for minted_id in part}), 2_000)


@scenario("node_random", "Without a server, an id generator picks a random node number, which its ids contain.")
def _node_random(scene: ScenarioQueue) -> None:
    minters = [Minter() for _ in range(100)]
    nodes = [unpack(id_format.parse(random_minter.mint()).snowflake).node for random_minter in minters]
    scene.expect("the nodes in the generated ids", nodes, [random_minter.node for random_minter in minters])
    scene.expect_between("the number of distinct nodes among 100 id generators", len(set(nodes)), 50, 100)


@scenario("node_lease", "A connector leases a node number from the server and passes it to the id generator.")
def _node_lease(scene: ScenarioQueue) -> None:
    connector = scene.connector(lease_node=True)
    key = f"{NODE_PREFIX}{minter.node}"
    scene.expect_between("the node lease's PTTL", scene.raw("PTTL", key), 1, 600_000)
    minted = unpack(id_format.parse(connector.mint()).snowflake)
    scene.expect("the node in a generated id", minted.node, minter.node)


@scenario("kind", "An id outside the JOB namespace is refused by the client, and by the server before any write.")
def _kind(scene: ScenarioQueue) -> None:
    for wrong in _REFUSED_IDS:
        with suppress(IdError):
            jobs.enqueue(scene.queue, wrong, b"p")
            raise ContractBrokenError(f"{wrong!r} was accepted as a job id")
    job_id, order = scene.mint(), "ORD0KHTOWnGLuC"
    group = scene.lane("kind")
    calls = [
        jobs.enqueue(scene.queue, job_id, b"p"),
        jobs.enqueue_many(scene.queue, [(job_id, b"p")]),
        jobs.enqueue_in(scene.queue, job_id, b"p", delay_ms=5),
        lanes.enqueue(scene.queue, job_id, b"p", group),
        admission.admit(scene.queue, job_id, b"p", dedup=admission.Dedup("kind")),
        scene.next_call(
            flows.add(flows.Node(scene.queue, job_id, b"p", (flows.Node(scene.queue, scene.mint(), b"c"),)))
        ),
    ]
    scene.key("de:kind")
    scene.row_key(order)
    for call in calls:
        args = tuple(order if arg == job_id else arg for arg in call.args)
        names = tuple(key.replace(job_id, order) for key in call.keys)
        scene.expect_refused(replace(call, keys=names, args=args), "EMQKIND job id must be JOB-namespaced")
