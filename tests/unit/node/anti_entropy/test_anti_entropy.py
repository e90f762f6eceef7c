"""The cost of an exchange between two replicas, and the handling of invalid peer replies."""

import asyncio
import random
from collections import Counter
from collections.abc import Sequence

import pytest
from msgspec.structs import replace

from dynamo.core.buckets.property_registry import PropertyRegistry
from dynamo.core.encoding.codec import encode_siblings
from dynamo.core.ids import Actor, NodeId
from dynamo.core.versioning.siblings import EMPTY
from dynamo.errors import BadRequest, DynamoError, ProtocolError
from dynamo.node.anti_entropy import anti_entropy, comparison
from dynamo.node.anti_entropy.anti_entropy import AntiEntropy
from dynamo.node.anti_entropy.comparison import HashTreeRequestHandler
from dynamo.node.anti_entropy.divergence import DivergenceChecker
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.pacing import Pacer
from dynamo.node.replica.replica import Replica
from dynamo.node.stats import Counters
from dynamo.node.stores.catch_up import BulkTransferTracker
from dynamo.node.streaming.pipeline import RepairPipeline
from dynamo.node.streaming.state_puller import StatePuller
from dynamo.node.tasks import Tasks
from dynamo.rpc.caller import OnReply
from dynamo.rpc.frames import FRAME_BYTES_MAX, FrameEncoder
from dynamo.rpc.messages.anti_entropy import (
    ListTreeKeys,
    ReadStates,
    ReadTrees,
    StatesReply,
    TreeDigests,
    TreeKeys,
)
from dynamo.rpc.messages.base import Reply, Request
from dynamo.rpc.messages.coverage import KeysPage
from dynamo.rpc.messages.replicas import CopyReply, ReplicaGet, ReplicaPut
from dynamo.rpc.server import Respond
from dynamo.storage.derived_tables import ObjectChange
from dynamo.storage.engine import Operation, PutRow
from dynamo.storage.hints.hints import HintStore
from dynamo.storage.memory_engine import MemoryEngine, SimulatedDisk
from dynamo.storage.objects import ObjectStore
from dynamo.storage.records import seal, storage_key_of
from dynamo.storage.tables import Table
from dynamo.storage.trees import MerkleTrees
from tests.unit.core.cluster.rings import ring_in_order
from tests.unit.node.asking import ask
from tests.unit.node.contexts import cluster_time, node_context, stores_with
from tests.unit.storage.samples import A, B, CommitWaiter, key

pytestmark = pytest.mark.core

PARTITIONS = 256
N1, N2 = NodeId("n1"), NodeId("n2")
RING = ring_in_order((N1, N2), PARTITIONS)

KEYS = [key(b"key-%06d" % number) for number in range(100_000)]


def written(by: Actor) -> bytes:
    return encode_siblings(EMPTY.write(by, b"v" * 100, {}, 0))


OLD, NEW = written(A), encode_siblings(EMPTY.write(A, b"v", {}, 0).write(B, b"w" * 100, {A: 1}, 0))


class Traffic:
    """The traffic between two nodes.

    Attributes:
        counts: messages, hashes, entries of keys, whole objects.
        bytes: in frames.
    """

    def __init__(self) -> None:
        self.counts: Counter[str] = Counter()
        self.bytes = 0
        self._encoder = FrameEncoder(FRAME_BYTES_MAX)

    def request(self, request: Request) -> None:
        self.counts["messages"] += 1
        self.counts["objects"] += isinstance(request, ReplicaPut)
        self.bytes += len(self._encoder.encode(1, request, 2000, 1))

    def reply(self, request: Request, reply: Reply) -> None:
        if isinstance(reply, TreeDigests):
            self.counts["hashes"] += len(reply.digests)
        elif isinstance(reply, TreeKeys):
            self.counts["entries"] += len(reply.keys)
        elif isinstance(reply, StatesReply):
            self.counts["objects"] += len(reply.states)
        elif isinstance(request, ReplicaGet):
            self.counts["clocks" if request.version_only else "objects"] += 1
        assert not isinstance(reply, KeysPage)
        self.bytes += len(self._encoder.encode(1, reply))


class Node:
    """One replica, with everything that an exchange needs."""

    def __init__(self, me: NodeId, disk: SimulatedDisk, traffic: Traffic) -> None:
        clock_s = asyncio.get_running_loop().time
        engine = MemoryEngine(disk)
        view = ClusterView(me, PARTITIONS, PropertyRegistry({}, {}))
        view.ring = RING
        view.reachable = {N1, N2}
        self.counters = Counters()
        self.trees = MerkleTrees(engine, PARTITIONS, RING.partition_of, lambda bucket: 3)
        self.objects = ObjectStore(engine, RING.partition_of, random.Random(me), [self.trees])
        self.answers = HashTreeRequestHandler(
            view, self.trees, self.counters, BulkTransferTracker(lambda: 0.0)
        )
        hints = HintStore(engine, RING.partition_of, bytes_max=2**20, queued_bytes_max=2**20)
        self.peer: Node | InvalidPeer | None = None
        self._traffic = traffic
        ctx = node_context(
            pacer=Pacer(clock_s, p99_s_max=1),
            tasks=Tasks(tasks_max=1),
            counters=self.counters,
            rng=random.Random(1),
            partitions=PARTITIONS,
            anti_entropy_interval_s=1,
            replica_timeout_s=1,
        )
        ctx.pacer.rate = 1e6
        stores = stores_with(trees=self.trees, objects=self.objects, hints=hints)
        self.replica = Replica(ctx, cluster_time(), stores, None)
        self.puller = StatePuller(
            ctx, self.objects, self._send, None, RepairPipeline(ctx, lambda _node: 0.0)
        )
        self.anti_entropy = AntiEntropy(
            ctx, view, stores, self._send, lambda: True, self.answers, self.puller
        )

    def _send(
        self,
        node: NodeId,
        request: Request,
        timeout_s: float,
        on_reply: OnReply,
        _lane: object = None,
    ) -> None:
        assert self.peer is not None
        self._traffic.request(request)
        loop = asyncio.get_running_loop()

        def respond(reply: Reply) -> None:
            self._traffic.reply(request, reply)
            loop.call_soon(on_reply, node, reply)

        try:
            self.peer.answer(request, respond)
        except DynamoError as error:
            respond(error)

    def answer(self, request: Request, respond: Respond) -> None:
        parts = self.answers, self.puller, self.replica
        ask(next(part for part in parts if type(request) in part.handlers()), request, respond)

    def trees_equal(self, other: "Node") -> bool:
        question = ReadTrees(3, BITS, [1])
        return self.answers.tree_digests(question) == other.answers.tree_digests(question)

    async def load(self) -> None:
        self.trees.begin_load(range(PARTITIONS))
        commit = CommitWaiter()
        self.trees.call_when_durable(commit)
        await commit.error()
        for partition in range(PARTITIONS):
            while self.trees.load_page(partition, 1000):
                pass

    async def merge(self, name: bytes, state: bytes) -> None:
        commit = CommitWaiter()
        self.objects.merge(name, state, commit)
        assert await commit.error() is None


def filled(names: Sequence[bytes]) -> SimulatedDisk:
    """A disk with these keys."""
    trees = MerkleTrees(
        MemoryEngine(SimulatedDisk()), PARTITIONS, RING.partition_of, lambda bucket: 3
    )
    operations: list[Operation] = []
    for name in names:
        storage_key = storage_key_of(RING.partition_of(name).to_bytes(2, "big"), name)
        operations.append(PutRow(Table.OBJECTS, storage_key, seal(storage_key, name, OLD)))
        trees.add_derived_operations([ObjectChange(storage_key, name, b"", OLD)], operations)
    disk = SimulatedDisk()
    for operation in sorted(operations, key=lambda operation: operation.key):
        disk.apply(operation)
    return disk


async def pair(names: Sequence[bytes]) -> tuple[Node, Node, Traffic]:
    traffic = Traffic()
    disk = filled(names)
    one, other = Node(N1, disk, traffic), Node(N2, disk.copy(), traffic)
    one.peer, other.peer = other, one
    await one.load()
    await other.load()
    return one, other, traffic


@pytest.mark.slow
async def test_exchange_cost_depends_only_on_differing_keys() -> None:
    one, other, traffic = await pair(KEYS)
    await one.anti_entropy.compare_and_repair(N2)
    # Equal replicas need one request and one hash.
    assert traffic.counts == {"messages": 1, "objects": 0, "hashes": 1}
    differing = random.Random(1).sample(KEYS, 10)
    for number, name in enumerate(differing):
        await (one if number % 2 else other).merge(name, NEW)
    traffic.counts.clear()
    traffic.bytes = 0
    assert not await one.anti_entropy.compare_and_repair(N2)
    assert all(node.objects.get(name) == NEW for node in (one, other) for name in differing)
    assert traffic.counts["hashes"] <= 200
    assert traffic.counts["entries"] <= 20
    assert traffic.counts["objects"] == 10
    assert traffic.bytes <= 10_000
    traffic.counts.clear()
    assert not await one.anti_entropy.compare_and_repair(N2)
    assert not await other.anti_entropy.compare_and_repair(N1)
    assert traffic.counts == {"messages": 2, "objects": 0, "hashes": 2}


async def test_empty_replica_receives_all_keys_with_few_hashes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    # Simulate many more keys: multi-page listings, and several exchanges.
    monkeypatch.setattr(comparison, "KEYS_PAGE_MAX", 100)
    monkeypatch.setattr(anti_entropy, "KEYS_MAX", 1000)
    one, other, traffic = await pair([])
    for start in range(0, 3000, 500):
        await asyncio.gather(*(one.merge(name, OLD) for name in KEYS[start : start + 500]))
    rounds = 1
    while await other.anti_entropy.compare_and_repair(N1):
        rounds += 1
    assert rounds == 4
    assert all(other.objects.get(name) == OLD for name in KEYS[:3000])
    assert traffic.counts["objects"] == 3000
    assert traffic.counts["hashes"] < 100
    assert traffic.counts["entries"] < 3500
    assert one.trees_equal(other)


@pytest.mark.parametrize("seed", range(5))
async def test_replicas_converge_with_tiny_message_limits(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    for bound in ("NODES_MAX", "LISTED_NODES_MAX", "KEYS_PAGE_MAX"):
        monkeypatch.setattr(comparison, bound, 3)
    monkeypatch.setattr(comparison, "BREADTH_MAX", 40)
    monkeypatch.setattr(anti_entropy, "KEYS_MAX", 20)
    rng = random.Random(seed)
    # All in two partitions, and so below the same nodes.
    names = [name for name in KEYS if RING.partition_of(name) in (3, 200)]
    one, other, _ = await pair(rng.sample(names, 300))
    for node in (one, other):
        for name in rng.sample(names, 60):
            await node.merge(name, rng.choice([OLD, NEW, written(B)]))
    rounds = 0
    while not one.trees_equal(other):
        await one.anti_entropy.compare_and_repair(N2)
        rounds += 1
        assert rounds < 30
    for name in names:
        assert one.objects.get(name) == other.objects.get(name)


@pytest.mark.parametrize("seed", range(5))
async def test_paged_comparison_finds_exactly_the_differing_keys(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(comparison, "KEYS_PAGE_MAX", 3)
    rng = random.Random(seed)
    names = [name for name in KEYS if RING.partition_of(name) == 3]
    one, other, _ = await pair([])
    for name in names[:200]:
        await one.merge(name, OLD)
    for name in [*rng.sample(names[:200], 190), *names[200:210]]:
        await other.merge(name, rng.choice([OLD, OLD, OLD, NEW]))
    found = [
        difference.key
        async for page in one.anti_entropy.new_comparison(N2, 3).find_differences()
        for difference in page
    ]
    assert len(found) == len(set(found))
    assert set(found) == {n for n in names if one.objects.get(n) != other.objects.get(n)}


BITS = comparison.partitions_to_bits(range(PARTITIONS), PARTITIONS)


@pytest.mark.parametrize(
    "request_",
    [
        ReadTrees(0, BITS, [1]),
        ReadTrees(10**9, BITS, [1]),
        ReadTrees(3, BITS[1:], [1]),
        ReadTrees(3, b"", []),
        ReadTrees(3, BITS, [0]),
        ReadTrees(3, BITS, [-1]),
        ReadTrees(3, BITS, [2**19]),
        ReadTrees(3, BITS, [1] * 257),
        ListTreeKeys(3, BITS, [2**64], b"", 10),
        ListTreeKeys(3, BITS, [1] * 129, b"", 10),
        ListTreeKeys(3, BITS, [1], b"", 0),
        ListTreeKeys(3, BITS, [1], b"", 1001),
        ListTreeKeys(-3, BITS, [1], b"", 10),
    ],
)
async def test_invalid_requests_are_rejected(request_: ReadTrees | ListTreeKeys) -> None:
    node, _, _ = await pair(KEYS[:10])
    with pytest.raises(BadRequest):
        node.answer(request_, lambda reply: None)


async def test_list_keys_accepts_arbitrary_cursor() -> None:
    node, _, _ = await pair(KEYS[:10])
    for after in (b"\xff" * 9000, b"\0", KEYS[20]):
        page = node.answers.list_keys(ListTreeKeys(3, BITS, [1], after, 10))
        assert len(page.keys) <= 10
    assert node.answers.list_keys(ListTreeKeys(3, BITS, [], b"", 10)) == TreeKeys([], [], b"")


class InvalidPeer:
    """A peer that gives the same reply to every request."""

    def __init__(self, digests: TreeDigests, keys: TreeKeys) -> None:
        states = StatesReply([b"nonsense"], 0)  # the caller lets only the right type through
        self._replies = {ReadTrees: digests, ListTreeKeys: keys, ReadStates: states}
        self.asked = 0

    def answer(self, request: Request, respond: Respond) -> None:
        self.asked += 1
        respond(self._replies.get(type(request), CopyReply(b"nonsense")))


@pytest.mark.parametrize(
    "digests", [[], [1], [1, 2], [-(2**63)], [0]], ids=["none", "one", "two", "negative", "zero"]
)
@pytest.mark.parametrize(
    "keys",
    [
        TreeKeys([], [], b""),
        TreeKeys([b"k"], [], b""),
        TreeKeys([b"", b"\xff" * 99], [1, 2], b""),
        TreeKeys([], [], KEYS[0]),
        TreeKeys([KEYS[0]] * 3, [1, 2, 3], KEYS[5]),
    ],
)
@pytest.mark.parametrize("absent", [b"", BITS, bytes(32), b"\1", b"\xff" * 100])
async def test_invalid_replies_end_exchange_without_changes(
    digests: list[int], keys: TreeKeys, absent: bytes
) -> None:
    node, _, _ = await pair(KEYS[:10])
    peer = InvalidPeer(TreeDigests(digests, absent, [3, -1, 0, 2**63, *range(5)]), keys)
    node.peer = peer
    before = [node.objects.get(name) for name in KEYS[:10]]
    await node.anti_entropy.compare_and_repair(N2)
    assert peer.asked < 1000
    assert [node.objects.get(name) for name in KEYS[:10]] == before


@pytest.mark.parametrize("absent", [b"\1", bytes(31), bytes(33), b"\xff" * 2**20])
async def test_reply_with_wrong_partition_count_is_rejected(absent: bytes) -> None:
    node, _, _ = await pair(KEYS[:10])
    node.peer = InvalidPeer(TreeDigests([1], absent, [3]), TreeKeys([], [], b""))
    with pytest.raises(ProtocolError):
        await anext(node.anti_entropy.new_comparison(N2, 3).find_differences())


@pytest.mark.parametrize("absent", [bytes(31), bytes(33)])
async def test_report_marks_replica_with_invalid_reply_as_silent(absent: bytes) -> None:
    node, other, _ = await pair(KEYS[:10])

    class Padded(InvalidPeer):
        """Replies correctly, apart from the absent partitions."""

        def answer(self, request: Request, respond: Respond) -> None:
            assert isinstance(request, ReadTrees)
            respond(replace(other.answers.answer_digest_request(request), absent=absent))

    node.peer = Padded(TreeDigests([], b"", []), TreeKeys([], [], b""))
    view = ClusterView(N1, PARTITIONS, PropertyRegistry({}, {}))
    view.ring = RING

    def send(to: NodeId, request: Request, timeout_s: float, on_reply: OnReply) -> None:
        if to == N2:
            node._send(to, request, timeout_s, on_reply)
        else:
            node.answer(request, lambda reply: on_reply(to, reply))

    divergence = DivergenceChecker(
        node_context(rng=random.Random(1), replica_timeout_s=1.0),
        view,
        stores_with(trees=node.trees),
        send,
    )
    report = await divergence.report(keys_max=10, timeout_s=10.0)
    assert {tuple(compared.silent) for compared in report.partitions} == {(N2,)}
