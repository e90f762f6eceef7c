"""Handoff: which hints are sent, in which order and number, and when they are dropped."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Sequence

import pytest

from dynamo.core.buckets.property_registry import PropertyRegistry
from dynamo.core.cluster.membership import MemberState
from dynamo.core.encoding.codec import clock_of, decode_siblings, encode_siblings
from dynamo.core.ids import NodeId
from dynamo.errors import BadRequest, DynamoError, Overloaded, PeerLost
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.repair.handoff import BATCH, BATCH_BYTES, UNIT_HINTS, WAITERS_MAX, Handoff
from dynamo.node.stats import Counters
from dynamo.node.streaming.pipeline import RepairPipeline
from dynamo.node.tasks import Tasks
from dynamo.rpc.messages.base import Done
from dynamo.rpc.messages.replicas import CopyReply, ReplicaGet, ReplicaPut
from dynamo.storage.hints.hints import HintStore
from dynamo.storage.memory_engine import CommitFault, MemoryEngine, SimulatedDisk
from tests.unit.node.contexts import node_context, stores_with
from tests.unit.node.replicas import N1, N2, N3, N4, Pace, Replicas, record
from tests.unit.storage.samples import TOMBSTONE, A, B, CommitWaiter, key, state

pytestmark = pytest.mark.core

OVERLOADED = Overloaded("too much to do")


class Holder:
    """A node that holds hints. The test controls when other nodes reply."""

    def __init__(self, *, delivers: bool = True, interval_s: float = 60.0) -> None:
        self.replicas = Replicas()
        self.view = ClusterView(N1, 8, PropertyRegistry({}, {}))
        self.engine = MemoryEngine(SimulatedDisk())
        self.store = HintStore(self.engine, lambda key: 0)
        self.pace = Pace()
        self.tasks = Tasks(tasks_max=100)
        self.counters = Counters()
        self.serves = True
        self.handoff = Handoff(
            node_context(
                clock_s=lambda: 0.0,
                pacer=self.pace,
                tasks=self.tasks,
                counters=self.counters,
                hinted_handoff=delivers,
                handoff_interval_s=interval_s,
                replica_timeout_s=1.0,
            ),
            self.view,
            stores_with(hints=self.store),
            lambda: self.serves,
            self.replicas.send,
            None,
            RepairPipeline(node_context(), lambda _node: 0.0),
        )

    async def keep(self, target: NodeId, *names: bytes, text: bytes = b"x") -> None:
        commits = [CommitWaiter() for _ in names]
        for name, commit in zip(names, commits, strict=True):
            self.store.merge(target, key(name), state(A, text), 1_000, commit)
        assert [await commit.error() for commit in commits] == [None] * len(names)

    def know(self, *nodes: NodeId, state: MemberState = MemberState.MEMBER) -> None:
        for number, node in enumerate(nodes):
            tokens = (number,) if state is MemberState.MEMBER else ()
            self.view.merge_gossip_record(record(node, state, tokens).to_gossip_record())

    async def sent(self, count: int) -> list[tuple[NodeId, bytes]]:
        """The nodes and keys of all unanswered writes; there must be `count`."""
        await self.quiet()
        assert len(self.replicas.asked) == count
        return [
            (node, request.key)
            for node, request, _ in self.replicas.asked
            if isinstance(request, ReplicaPut)
        ]

    async def quiet(self) -> None:
        """Wait until no further progress is possible without a reply."""
        for _ in range(50):
            await asyncio.sleep(0)

    def answer_all(self, reply: Done | DynamoError) -> None:
        for node in self.replicas.names():
            self.replicas.answer(node, reply)

    async def held(self) -> dict[NodeId, int]:
        await self.quiet()
        return self.store.counts_by_target()


@contextlib.asynccontextmanager
async def holding(
    *, delivers: bool = True, reachable: Sequence[NodeId] = (), interval_s: float = 60.0
) -> AsyncIterator[Holder]:
    holder = Holder(delivers=delivers, interval_s=interval_s)
    holder.view.reachable.update(reachable)
    try:
        yield holder
    finally:
        await holder.tasks.close()


def start(holder: Holder) -> None:
    holder.tasks.repeat(holder.handoff.start_deliveries, "handoff")


NAMES = [b"%03d" % number for number in range(200)]


async def test_hints_are_sent_in_order_and_limited_in_number_and_rate() -> None:
    async with holding(reachable=[N2]) as holder:
        await holder.keep(N2, *NAMES)
        start(holder)
        assert await holder.sent(BATCH) == [(N2, key(name)) for name in NAMES[:BATCH]]
        holder.answer_all(Done())
        assert await holder.sent(BATCH) == [(N2, key(name)) for name in NAMES[BATCH : 2 * BATCH]]
        assert holder.pace.admitted == 2 * BATCH / UNIT_HINTS
        assert await holder.held() == {N2: len(NAMES) - BATCH}


async def test_idle_node_sends_larger_hint_batches(monkeypatch) -> None:
    monkeypatch.setattr(Pace, "is_load_light", True)
    async with holding(reachable=[N2]) as holder:
        await holder.keep(N2, *NAMES)
        start(holder)
        await holder.sent(len(NAMES))
        holder.answer_all(Done())
        assert await holder.held() == {}


async def test_large_hints_are_sent_in_smaller_batches() -> None:
    async with holding(reachable=[N2]) as holder:
        await holder.keep(N2, *NAMES[:9], text=b"x" * (BATCH_BYTES // 3))
        start(holder)
        assert len(await holder.sent(2)) == 2
        holder.answer_all(Done())
        assert await holder.sent(2) == [(N2, key(name)) for name in NAMES[2:4]]


async def test_hint_is_dropped_only_after_target_confirms() -> None:
    async with holding(reachable=[N2]) as holder:
        await holder.keep(N2, b"1", b"2")
        start(holder)
        await holder.sent(2)
        assert await holder.held() == {N2: 2}
        holder.replicas.answer(N2, Done())
        assert await holder.held() == {N2: 1}
        assert holder.store.counts.delivered == 1


async def test_hint_changed_during_delivery_is_kept() -> None:
    async with holding(reachable=[N2]) as holder:
        await holder.keep(N2, b"1")
        start(holder)
        await holder.sent(1)
        commit = CommitWaiter()
        holder.store.merge(N2, key(b"1"), state(B, b"y"), 1_000, commit)
        await commit.error()
        holder.answer_all(Done())
        assert await holder.held() == {N2: 1}
        assert holder.store.counts.delivered == 0


@pytest.mark.parametrize("reply", [PeerLost("gone"), OVERLOADED, Overloaded("full")])
async def test_delivery_stops_if_target_is_lost_or_overloaded(reply: DynamoError) -> None:
    async with holding(reachable=[N2]) as holder:
        await holder.keep(N2, *NAMES)
        start(holder)
        await holder.sent(BATCH)
        for _ in range(BATCH - 1):
            holder.replicas.answer(N2, Done())
        holder.replicas.answer(N2, reply)
        assert await holder.sent(0) == []
        assert await holder.held() == {N2: len(NAMES) - BATCH + 1}
        holder.view.on_return[0]()
        assert await holder.sent(BATCH) == [
            (N2, key(name)) for name in [NAMES[BATCH - 1], *NAMES[BATCH : 2 * BATCH - 1]]
        ]


async def test_rejected_hint_does_not_block_others() -> None:
    async with holding(reachable=[N2]) as holder:
        await holder.keep(N2, b"1", b"2", b"3")
        start(holder)
        await holder.sent(3)
        holder.replicas.answer(N2, BadRequest("no"))
        holder.answer_all(Done())
        assert await holder.held() == {N2: 1}
        assert holder.store.get(N2, key(b"1")) is not None


async def test_repeated_rejections_are_logged_once(caplog):
    async with holding(reachable=[N2]) as holder:
        await holder.keep(N2, b"1", b"2", b"3")
        start(holder)
        await holder.sent(3)
        holder.answer_all(BadRequest("no"))
        assert await holder.held() == {N2: 3}
        assert caplog.messages.count("hint rejected by its target") == 1


async def test_rejected_hint_is_dropped_if_target_has_the_write():
    """Otherwise the tombstone of a key that was deleted since could never be collected."""
    async with holding(reachable=[N2]) as holder:
        await holder.keep(N2, b"1", b"2")
        start(holder)
        await holder.sent(2)
        holder.replicas.answer(N2, BadRequest("no"))
        holder.replicas.answer(N2, BadRequest("no"))
        await holder.quiet()
        asked = [holder.replicas.asked[at][1] for at in (0, 1)]
        assert asked == [ReplicaGet(key(name), "", True) for name in (b"1", b"2")]
        deleted = decode_siblings(state(A, b"x"))
        deleted = deleted.write(B, TOMBSTONE, deleted.context(), 0)
        holder.replicas.answer(N2, CopyReply(clock_of(encode_siblings(deleted))))
        holder.replicas.answer(N2, CopyReply(clock_of(state(B, b"y"))))
        assert await holder.held() == {N2: 1}
        assert holder.store.get(N2, key(b"2")) is not None
        assert holder.store.counts.delivered == 1


async def test_a_hint_that_overloads_its_target_does_not_block_others():
    async with holding(reachable=[N2]) as holder:
        await holder.keep(N2, b"1", text=b"x" * BATCH_BYTES)
        await holder.keep(N2, b"2", b"3")
        start(holder)
        assert await holder.sent(1) == [(N2, key(b"1"))]
        holder.answer_all(OVERLOADED)
        assert await holder.sent(0) == []
        holder.view.on_return[0]()
        assert await holder.sent(2) == [(N2, key(b"2")), (N2, key(b"3"))]
        holder.answer_all(Done())
        assert await holder.sent(1) == [(N2, key(b"1"))]
        holder.answer_all(Done())
        assert await holder.held() == {}


async def test_a_slow_target_does_not_block_others() -> None:
    async with holding(reachable=[N2, N3]) as holder:
        await holder.keep(N2, b"1")
        await holder.keep(N3, *NAMES)
        start(holder)
        await holder.sent(1 + BATCH)
        for _ in range(BATCH):
            holder.replicas.answer(N3, Done())
        await holder.sent(1 + BATCH)
        assert holder.replicas.names().count(N2) == 1


async def test_nothing_is_sent_to_unreachable_nodes_or_if_handoff_is_off() -> None:
    async with holding(delivers=False, reachable=[N2]) as holder:
        await holder.keep(N2, b"1")
        start(holder)
        assert await holder.sent(0) == []
    async with holding(reachable=[N3]) as holder:
        await holder.keep(N2, b"1")
        start(holder)
        assert await holder.sent(0) == []


# -- removed nodes ---------------------------------------------------------------------------------


async def test_hint_for_removed_node_is_dropped_once_all_primaries_confirm() -> None:
    async with holding(reachable=[N1, N2, N3]) as holder:
        holder.know(N1, N2, N3)
        holder.know(N4, state=MemberState.REMOVED)
        await holder.keep(N4, b"1")
        start(holder)
        assert sorted(await holder.sent(3)) == [(node, key(b"1")) for node in (N1, N2, N3)]
        holder.replicas.answer(N1, Done())
        holder.replicas.answer(N3, Done())
        assert await holder.held() == {N4: 1}
        holder.replicas.answer(N2, Done())
        assert await holder.held() == {}
        assert (holder.store.counts.delivered, holder.counters.hints_rehomed) == (1, 1)


async def test_hint_for_removed_node_is_kept_if_a_primary_fails() -> None:
    async with holding(reachable=[N1, N2, N3]) as holder:
        holder.know(N1, N2, N3)
        holder.know(N4, state=MemberState.REMOVED)
        await holder.keep(N4, b"1")
        start(holder)
        await holder.sent(3)
        holder.replicas.answer(N2, OVERLOADED)
        holder.answer_all(Done())
        assert await holder.held() == {N4: 1}


@pytest.mark.parametrize("why", ["one is away", "no current facts yet"])
async def test_hint_for_removed_node_waits_until_all_primaries_are_reachable(why: str) -> None:
    async with holding(reachable=[N1, N2]) as holder:
        holder.know(N1, N2, N3)
        holder.know(N4, state=MemberState.REMOVED)
        await holder.keep(N4, b"1")
        if why == "no current facts yet":
            holder.view.reachable.add(N3)
            holder.serves = False
        start(holder)
        assert await holder.sent(0) == []
        assert await holder.held() == {N4: 1}


# -- waiting ---------------------------------------------------------------------------------------


def counts(waited):
    return waited.waited_for, waited.targets


async def test_wait_for_delivery_starts_delivery_immediately() -> None:
    async with holding() as holder:
        await holder.keep(N2, b"1")
        start(holder)
        await holder.sent(0)
        holder.view.reachable.add(N2)
        waiting = asyncio.ensure_future(holder.handoff.wait_for_delivery(5.0))
        await holder.sent(1)
        holder.answer_all(Done())
        assert counts(await waiting) == (1, {})


async def test_wait_for_delivery_returns_remaining_hints_on_timeout() -> None:
    async with holding() as holder:
        await holder.keep(N2, b"1", b"2")
        assert counts(await holder.handoff.wait_for_delivery(0.001)) == (2, {N2: 2})


async def test_the_number_of_waiting_callers_is_limited() -> None:
    async with holding() as holder:
        await holder.keep(N2, b"1")
        waiting = [
            asyncio.ensure_future(holder.handoff.wait_for_delivery(60.0))
            for _ in range(WAITERS_MAX)
        ]
        await asyncio.sleep(0)
        with pytest.raises(Overloaded):
            await holder.handoff.wait_for_delivery(60.0)
        for one in waiting:
            one.cancel()
        await asyncio.gather(*waiting, return_exceptions=True)
        assert counts(await holder.handoff.wait_for_delivery(0.001)) == (1, {N2: 1})


async def test_delivered_hint_is_kept_and_reported_if_its_removal_fails(caplog) -> None:
    async with holding(reachable=[N2]) as holder:
        await holder.keep(N2, b"1")
        start(holder)
        await holder.sent(1)
        holder.engine.fail_next_commit(CommitFault.FULL)
        holder.answer_all(Done())
        assert await holder.held() == {N2: 1}
        assert "failed to delete a delivered hint" in caplog.text


async def test_rejected_hint_is_not_checked_if_it_was_removed_in_the_meantime():
    async with holding(reachable=[N2]) as holder:
        await holder.keep(N2, b"1")
        start(holder)
        await holder.sent(1)
        holder.store.remove_delivered(N2, key(b"1"), state(A, b"x"), CommitWaiter())
        assert await holder.held() == {}
        holder.answer_all(BadRequest("no"))
        assert await holder.sent(0) == []


async def test_only_two_oversized_hints_are_in_flight_to_all_targets() -> None:
    async with holding(reachable=[N2, N3, N4]) as holder:
        for target in (N2, N3, N4):
            await holder.keep(target, b"large", text=bytes(BATCH_BYTES))
        start(holder)
        for in_flight in (2, 1):
            await holder.sent(in_flight)
            holder.answer_all(Done())
        assert await holder.held() == {}
