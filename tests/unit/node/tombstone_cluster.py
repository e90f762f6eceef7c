"""Five nodes that collect tombstones: real stores, no network, clocks that the test sets."""

import asyncio
import random
from collections import Counter
from collections.abc import Callable, Coroutine, Mapping
from functools import partial

from dynamo.core.buckets.property_registry import PropertyRegistry
from dynamo.core.cluster.membership import MemberRecord, MemberState
from dynamo.core.encoding.codec import encode_siblings, encode_value
from dynamo.core.ids import Actor, Key, NodeId, encode_key
from dynamo.core.objects.dead_keys import is_dead
from dynamo.core.values import Value
from dynamo.core.versioning.siblings import EMPTY
from dynamo.errors import DynamoError
from dynamo.node.calls import await_commit
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.pacing import EventDrivenMinimumRate, Pacer
from dynamo.node.stats import Counters
from dynamo.node.stores.removal_tracker import RemovalTracker
from dynamo.node.tombstones.answers import TombstoneRequestHandler
from dynamo.node.tombstones.collector import TombstoneCollector
from dynamo.node.tombstones.expired_keys import ExpiredKeyCollector
from dynamo.node.tombstones.questions import LocalTombstoneInquiry
from dynamo.node.tombstones.rounds import ClockPoller
from dynamo.rpc.caller import OnReply
from dynamo.rpc.messages.base import Reply, Request
from dynamo.rpc.messages.tombstones import TombstoneCollect
from dynamo.storage.hints.hints import HintStore
from dynamo.storage.memory_engine import MemoryEngine, SimulatedDisk
from dynamo.storage.objects import ObjectStore
from dynamo.storage.tombstones import TombstoneStore
from dynamo.storage.tree_index import state_digest
from dynamo.storage.trees import MerkleTrees
from tests.unit.node import replicas
from tests.unit.node.asking import ask
from tests.unit.node.contexts import cluster_time, node_context, stores_with

PARTITIONS = 8
SETTLE_S = 10.0
ROUND_S = 1.0

A, C = Actor(b"actor--a"), Actor(b"actor--c")
DELETED = encode_siblings(EMPTY.write(A, encode_value(Value(body=b"", deleted=True)), {}, 0))
LIVE = encode_siblings(EMPTY.write(C, encode_value(Value(body=b"x")), {}, 0))

NAMES = [NodeId(f"n{number}") for number in range(1, 6)]


def record(name: NodeId, state: MemberState = MemberState.MEMBER) -> MemberRecord:
    tokens = (NAMES.index(name),) if state is MemberState.MEMBER else ()
    return replicas.record(name, state, tokens)


def key_named(name: bytes) -> bytes:
    return encode_key(Key(b"default", b"b", name))


def is_blocked_by(node: NodeId, waits: Mapping[str, int]) -> bool:
    """Whether one key waits, for a reason that names this node."""
    [(reason, keys)] = waits.items()
    return keys == 1 and reason.startswith(f"{node} ")


class Member:
    """One node."""

    def __init__(self, name: NodeId, cluster: "Cluster") -> None:
        self.cluster = cluster
        self.view = ClusterView(name, PARTITIONS, PropertyRegistry({}, {}))
        for other in cluster.known_to(name):
            self.view.publish_member_record(record(other))
            self.view.reachable.add(other)
        self.now_s: Callable[[], float] = lambda: cluster.now_s
        self.disk = SimulatedDisk()
        self.starts = self.cluster_ms = 0
        self.counters = Counters()
        self.start()

    def start(self) -> None:
        """Start a new process on the same disk."""
        self.starts += 1
        clock_s, partition_of = lambda: self.now_s(), self.partition_of
        self.engine = MemoryEngine(self.disk)
        self.watch = RemovalTracker(
            clock_s, partition_of, partitions=PARTITIONS, process=self.starts
        )
        self.list = TombstoneStore(self.engine, partition_of, lambda: 7, self.watch.record_removal)
        self.trees = MerkleTrees(self.engine, PARTITIONS, partition_of, lambda bucket: 3)
        derived_tables = [self.list, self.trees]
        self.objects = ObjectStore(self.engine, partition_of, random.Random(1), derived_tables)
        self.hints = HintStore(self.engine, partition_of, on_change=self.watch.record_hint_change)
        self.detached: list[bytes] = []
        send = self.cluster.send
        ctx = node_context(
            pacer=Pacer(lambda: 0.0, p99_s_max=1.0), counters=self.counters, replica_timeout_s=1.0
        )
        time = cluster_time(lambda: self.cluster_ms)
        stores = stores_with(
            objects=self.objects, hints=self.hints, trees=self.trees, watch=self.watch
        )
        self.answers = TombstoneRequestHandler(
            self.view,
            time,
            stores,
            forget_detached=lambda key: self.detached.clear(),
            has_detached=lambda: bool(self.detached),
        )
        self.rounds = ClockPoller(ctx, self.view, send, is_needed=lambda: True, settle_s=SETTLE_S)
        self.job, self.expired = (
            kind(
                ctx,
                self.view,
                time,
                stores,
                listed,
                self.rounds,
                partial(LocalTombstoneInquiry, self.view, send, call_timeout_s=1.0),
                EventDrivenMinimumRate(lambda: 0.0, lambda: 0, units_each=1.0, spread_s=1.0),
            )
            for kind, listed in (
                (TombstoneCollector, self.list),
                (ExpiredKeyCollector, self.list.expiring),
            )
        )

    def partition_of(self, key: bytes) -> int:
        return self.view.ring.partition_of(key)

    async def store(self, key: bytes, state: bytes) -> None:
        await await_commit(lambda on_commit: self.objects.merge(key, state, on_commit))

    async def forget(self, key: bytes, state: bytes) -> None:
        result: asyncio.Future[object] = asyncio.get_running_loop().create_future()
        assert self.objects.newest_state(key) == state
        if is_dead(state, 0):
            assert not self.objects.collect_dead_objects([key], lambda *_: True, result.set_result)
        else:
            assert self.objects.drop_unread_objects(
                {key: state_digest(key, state)}, result.set_result
            )
        assert await result is None

    async def keep_hint(self, key: bytes, state: bytes, target: NodeId) -> None:
        await await_commit(lambda on_commit: self.hints.merge(target, key, state, 1, on_commit))

    async def deliver_hint(self, key: bytes, state: bytes, target: NodeId) -> None:
        await await_commit(
            lambda on_commit: self.hints.remove_delivered(target, key, state, on_commit)
        )

    async def asked(self, request: Request) -> Reply:
        """Send a request to this node, and return its reply."""
        result: asyncio.Future[Reply] = asyncio.get_running_loop().create_future()
        ask(self.answers, request, result.set_result)
        return await result

    def waits(self) -> dict[str, int]:
        """The number of waiting tombstones in this node's report, by reason."""
        return {wait.reason: wait.count for wait in self.job.report().waits}

    async def look(self) -> dict[str, int]:
        """Check all tombstones. Returns why the remaining ones wait."""
        await self.job.scan()
        return self.waits()


Before = Callable[[], object]


class Cluster:
    """Nodes that reach each other immediately.

    Attributes:
        asked: the number of requests, by node and type.
        before: called before a node handles its n-th request of a type; may return the reply.
        after: called after a node has replied to a request of a type.
        collects: the nodes that were asked to collect the key, in order.
        key: a key.
        primaries: the primaries of the key.
        others: the other nodes.
    """

    def __init__(self, unknown: Mapping[NodeId, NodeId] | None = None) -> None:
        """Create empty nodes. `unknown` maps a node to a peer that it does not know."""
        self._unknown = unknown or {}
        self.now_s = 1000.0
        self.asked: Counter[tuple[NodeId, type[Request]]] = Counter()
        self.before: dict[tuple[NodeId, type[Request], int], Before] = {}
        self.after: dict[tuple[NodeId, type[Request]], Callable[[], object]] = {}
        self.collects: list[NodeId] = []
        self.members = {name: Member(name, self) for name in NAMES}
        self.key = key_named(b"k")
        self.primaries = self.members[NAMES[0]].view.preference_list(self.key, 3).primaries
        self.others = [name for name in NAMES if name not in self.primaries]
        self._pending: set[asyncio.Task[None]] = set()

    def known_to(self, node: NodeId) -> list[NodeId]:
        return [name for name in NAMES if name != self._unknown.get(node)]

    @property
    def owner(self) -> Member:
        return self.members[self.primaries[0]]

    def send(self, node: NodeId, request: Request, timeout_s: float, on_reply: OnReply) -> None:
        task = asyncio.get_running_loop().create_task(self._answer(node, request, on_reply))
        self._pending.add(task)
        task.add_done_callback(self._pending.discard)

    async def _answer(self, node: NodeId, request: Request, on_reply: OnReply) -> None:
        kind = type(request)
        self.asked[node, kind] += 1
        if kind is TombstoneCollect:
            self.collects.append(node)
        before = self.before.get((node, kind, self.asked[node, kind]))
        done = before() if before is not None else None
        if isinstance(done, Coroutine):
            done = await done
        if isinstance(done, DynamoError | Reply):
            on_reply(node, done)  # type: ignore[arg-type]
            return
        try:
            reply: Reply | DynamoError = await self.members[node].asked(request)
        except DynamoError as error:
            reply = error
        on_reply(node, reply)
        self.after.get((node, kind), lambda: None)()

    async def delete(self) -> None:
        for name in self.primaries:
            await self.members[name].store(self.key, DELETED)

    async def round(self) -> None:
        """Advance the clock, and run the next clock poll."""
        self.now_s += ROUND_S
        await self.owner.rounds.poll_clocks()

    async def settle(self) -> None:
        """Advance time until everything stored so far is settled."""
        for _ in range(int(self.owner.rounds.grace_period_s_max / ROUND_S) + 2):
            await self.round()

    def holders(self) -> list[NodeId]:
        return [name for name, one in self.members.items() if one.objects.get(self.key)]
