"""Which undelivered hints are dropped, and when."""

import asyncio
import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.core.buckets.property_registry import PropertyRegistry
from dynamo.core.cluster.placement import PlacementMember, first_placement
from dynamo.core.cluster.ring import Ring
from dynamo.core.encoding.codec import decode_siblings, encode_siblings
from dynamo.core.sizes import LARGE_STATE_BYTES_MIN
from dynamo.errors import BadRequest, Corrupted, PeerLost
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.repair.hint_expiry import HINTS_AT_ONCE, PAUSE_FACTOR, HintAgeCutoff, HintExpiry
from dynamo.node.tasks import Tasks
from dynamo.rpc.messages.base import Done
from dynamo.rpc.messages.replicas import ReplicaGet, ReplicaPut
from dynamo.storage.hints.hint_format import HintCounts
from dynamo.storage.hints.hints import HintStore
from dynamo.storage.memory_engine import MemoryEngine, SimulatedDisk
from dynamo.storage.objects import ObjectStore
from dynamo.storage.tables import Table
from dynamo.storage.trees import MerkleTrees
from tests.unit.core.cluster.rings import ring_in_order
from tests.unit.node.contexts import node_context, replica_with, stores_with
from tests.unit.node.replicas import N1, N2, N3, N4, Pace
from tests.unit.storage.samples import A, B, CommitWaiter, key, state, texts, value

K = key(b"k")
VALUE = state(A, b"x")
OLD_S = 1_000.0


class Keeper:
    """A node that holds hints for N2, which is down, together with the replicas of all keys.

    Attributes:
        disks: the disks of the replicas.
        silent: nodes that do not answer.
        refused: keys that no replica stores.
        asked: nodes and types of all requests.
        when_asked: called once, before the first answer.
    """

    def __init__(self, primaries, *, bytes_max=2**30, delivers=True):
        self.view = ClusterView(N1, 8, PropertyRegistry({}, {"n_val": len(primaries)}))
        self.view.ring = ring_in_order(primaries, 8)
        self.view.reachable |= set(primaries) - {N2}
        self.store = HintStore(MemoryEngine(SimulatedDisk()), lambda key: 0, bytes_max=bytes_max)
        self.disks = {node: SimulatedDisk() for node in primaries}
        self.replicas = {node: self._replica(node) for node in primaries}
        self.silent = set()
        self.refused = set()
        self.asked = []
        self.when_asked = None
        self.tasks = Tasks(tasks_max=10)
        self.now_s = 0.0
        self.ahead_ms = 0
        self.expiry = HintExpiry(
            node_context(
                pacer=Pace(),
                tasks=self.tasks,
                clock_s=lambda: self.now_s,
                wall_ms=self.wall_ms,
                hinted_handoff=delivers,
                handoff_interval_s=0,
                replica_timeout_s=1.0,
                hint_age_s_max=OLD_S,
            ),
            self.view,
            stores_with(hints=self.store),
            self.send,
        )

    def _replica(self, node):
        engine = MemoryEngine(self.disks[node])
        trees = MerkleTrees(engine, 8, lambda key: 0, lambda bucket: 3)
        objects = ObjectStore(engine, lambda key: 0, random.Random(node), [trees])
        return replica_with(objects=objects, hints=self.store, wall_ms=self.wall_ms, partitions=8)

    def wall_ms(self):
        return int(self.now_s * 1000) + self.ahead_ms

    def send(self, node, request, timeout_s, on_reply, _lane):
        self.asked.append((node, type(request)))
        if self.when_asked is not None:
            self.when_asked()
            self.when_asked = None

        def respond(reply):
            asyncio.get_running_loop().call_soon(on_reply, node, reply)

        if node in self.silent:
            respond(PeerLost("gone"))
        elif isinstance(request, ReplicaGet):
            try:
                respond(self.replicas[node].get(request))
            except Corrupted as error:
                respond(error)
        elif request.key in self.refused:
            respond(BadRequest("no"))
        else:
            self.replicas[node].put(request, respond)

    def copy(self, node, name=b"k"):
        """The state that a replica holds."""
        return self.replicas[node].get(ReplicaGet(key(name), "", False)).data or None

    async def keep(self, *names, hint=VALUE):
        for name in names:
            commit = CommitWaiter()
            self.store.merge(N2, key(name), hint, self.wall_ms(), commit)
            assert await commit.error() is None

    async def give(self, node, held=VALUE):
        """Store a state of the key `K` on a replica."""
        stored = asyncio.get_running_loop().create_future()
        self.replicas[node].put(ReplicaPut(K, held, ""), stored.set_result)
        assert await stored == Done()

    async def look(self):
        """Run one expiry scan. Returns the number of remaining hints."""
        await self.expiry.start_expiry_scan()
        for _ in range(500):
            await asyncio.sleep(0)
        assert not len(self.tasks)
        return self.store.hint_count

    async def grow_old(self):
        """Advance the clock until all hints are too old."""
        await self.look()
        self.now_s += OLD_S + 1


# -- which hints ----------------------------------------------------------------------------------


async def test_an_old_hint_is_dropped_when_all_other_primaries_have_its_write():
    keeper = Keeper([N2, N3, N4])
    await keeper.keep(b"k")
    await keeper.give(N3)
    await keeper.give(N4)
    assert await keeper.look() == 1
    await keeper.grow_old()
    assert await keeper.look() == 0
    assert keeper.store.counts == HintCounts(stored=1, expired=1)
    assert keeper.asked == [(N3, ReplicaGet), (N4, ReplicaGet)]


async def test_hint_is_sent_to_primary_without_the_write_before_expiry():
    keeper = Keeper([N2, N3, N4])
    await keeper.keep(b"k")
    await keeper.give(N3, held=state(B, b"another"))
    await keeper.grow_old()
    assert await keeper.look() == 0
    assert value(b"x") in texts(keeper.copy(N3))
    assert keeper.copy(N4) == VALUE


@pytest.mark.parametrize("why", ["one is away", "one does not answer", "one cannot store it"])
async def test_hint_is_kept_while_another_primary_may_lack_the_write(why):
    keeper = Keeper([N2, N3, N4])
    await keeper.keep(b"k")
    await keeper.give(N3)
    if why == "one is away":
        keeper.view.reachable.remove(N4)
    elif why == "one does not answer":
        keeper.silent.add(N4)
    else:
        keeper.disks[N4].full = True
    await keeper.grow_old()
    assert await keeper.look() == 1
    assert keeper.store.counts == HintCounts(stored=1)


async def test_hint_is_kept_if_key_has_one_replica():
    keeper = Keeper([N2])
    await keeper.keep(b"k")
    await keeper.grow_old()
    assert await keeper.look() == 1


@pytest.mark.parametrize(("other", "left"), [(N3, 1), (N1, 0)])
async def test_hint_expires_only_if_write_remains_on_two_machines(other, left):
    """With two replicas, the copy and the hint are on two machines, unless this node has both."""
    keeper = Keeper([N2, other])
    await keeper.keep(b"k")
    await keeper.give(other)
    await keeper.grow_old()
    assert await keeper.look() == left


@pytest.mark.parametrize(("machines", "left"), [("aabb", 1), ("babb", 0), ("aabc", 0), ("aaaa", 0)])
async def test_two_primaries_on_one_machine_count_as_one(machines, left):
    keeper = Keeper([N2, N3, N4])
    seats = {
        node: PlacementMember(machine=on)
        for node, on in zip((N1, N2, N3, N4), machines, strict=True)
    }
    keeper.view.ring = Ring(8, first_placement(seats, [(N2, N3, N4)] * 8))
    await keeper.keep(b"k")
    await keeper.grow_old()
    assert await keeper.look() == left


LARGE = state(A, bytes(LARGE_STATE_BYTES_MIN))
LARGE_AND_VALUE = encode_siblings(
    decode_siblings(VALUE).merge(decode_siblings(state(B, bytes(LARGE_STATE_BYTES_MIN))))
)
with_large_copies = pytest.mark.parametrize(
    ("hint", "held"), [(LARGE, LARGE), (VALUE, LARGE_AND_VALUE)], ids=["large hint", "small hint"]
)


@with_large_copies
@pytest.mark.parametrize("delivers", [True, False])
async def test_damaged_copy_with_matching_clock_does_not_confirm_hint(hint, held, delivers):
    keeper = Keeper([N2, N1], delivers=delivers)
    await keeper.keep(b"k", hint=hint)
    await keeper.give(N1, held)
    keeper.disks[N1].corrupt(Table.OBJECTS, b"\0\0" + K, random.Random(1))
    await keeper.grow_old()
    assert await keeper.look() == (0 if delivers else 1)
    assert (keeper.copy(N1) if delivers else keeper.store.get(N2, K)) == hint


@with_large_copies
async def test_intact_large_copy_confirms_hint_even_if_handoff_is_off(hint, held):
    keeper = Keeper([N2, N1], delivers=False)
    await keeper.keep(b"k", hint=hint)
    await keeper.give(N1, held)
    await keeper.grow_old()
    assert await keeper.look() == 0


async def test_hint_changed_during_expiry_is_kept():
    keeper = Keeper([N2, N3, N4])
    await keeper.keep(b"k")
    await keeper.give(N3)
    await keeper.give(N4)
    await keeper.grow_old()
    commit = CommitWaiter()
    keeper.when_asked = lambda: keeper.store.merge(N2, K, state(B, b"y"), keeper.wall_ms(), commit)
    assert await keeper.look() == 1
    assert await commit.error() is None
    assert texts(keeper.store.get(N2, K)) == [value(b"x"), value(b"y")]


async def test_nothing_is_sent_if_handoff_is_off():
    keeper = Keeper([N2, N3, N4], delivers=False)
    await keeper.keep(b"k", b"2")
    await keeper.give(N3)
    await keeper.give(N4)
    await keeper.grow_old()
    assert await keeper.look() == 1
    assert keeper.copy(N3, b"2") is None


async def test_hint_is_kept_if_copy_lacks_write_and_handoff_is_off():
    keeper = Keeper([N2, N1], delivers=False)
    await keeper.keep(b"k")
    await keeper.give(N1, state(B, b"another"))
    await keeper.grow_old()
    assert await keeper.look() == 1


# -- when ------------------------------------------------------------------------------------------

QUOTA_BYTES = 100 * (len(key(b"00")) + len(VALUE))


async def test_the_oldest_hints_are_dropped_before_the_quota_is_full():
    keeper = Keeper([N2, N3, N4], bytes_max=QUOTA_BYTES)
    names = [b"%02d" % number for number in range(90)]
    await keeper.keep(*names[:75])
    assert await keeper.look() == 75
    await keeper.keep(*names[75:])
    left = await keeper.look()
    assert 75 - HINTS_AT_ONCE < left <= 75
    assert [row.key for row in keeper.store.oldest_rows()] == [key(name) for name in names[-left:]]


async def test_hints_that_can_be_delivered_are_not_dropped_for_space():
    keeper = Keeper([N2, N3, N4], bytes_max=QUOTA_BYTES)
    await keeper.keep(*(b"%02d" % number for number in range(90)))
    keeper.view.reachable.add(N2)
    assert await keeper.look() == 90


async def test_retained_hints_do_not_block_expiry_of_others():
    keeper = Keeper([N2, N3, N4])
    await keeper.keep(*(b"%02d" % number for number in range(40)))
    keeper.refused = {key(b"%02d" % number) for number in range(20)}
    await keeper.grow_old()
    assert await keeper.look() == 20
    assert {row.key for row in keeper.store.oldest_rows()} == keeper.refused


async def test_pause_between_scans_grows_with_scan_duration():
    """Every scan rechecks the hints that must be kept, which is expensive for a million hints."""
    keeper = Keeper([N2, N3, N4])
    await keeper.keep(b"k")
    keeper.silent = {N3}
    await keeper.grow_old()

    def take_time():
        keeper.now_s += 2

    keeper.when_asked = take_time
    assert await keeper.look() == 1
    keeper.silent.clear()
    keeper.now_s += 2 * PAUSE_FACTOR - 1
    assert await keeper.look() == 1
    keeper.now_s += 1
    assert await keeper.look() == 0


async def test_wall_clock_correction_does_not_expire_hints():
    keeper = Keeper([N2, N3, N4])
    await keeper.keep(b"k")
    for _ in range(20):
        keeper.now_s += 1
        keeper.ahead_ms += 30 * 86_400_000
        assert await keeper.look() == 1


def test_cutoff_is_none_until_uptime_reaches_age_limit():
    age = HintAgeCutoff(100.0)
    assert [age.cutoff_ms(now_s, 10**12) for now_s in (5.0, 50.0, 104.9)] == [None] * 3
    assert age.cutoff_ms(105.0, 10**12) is not None


@given(jumps=st.lists(st.tuples(st.floats(0.1, 60.0), st.integers(-200_000, 200_000)), max_size=60))
def test_hints_never_expire_early_despite_wall_clock_jumps(jumps):
    """Once the wall clock has been stable for long enough, ages are exact."""
    age, now_s, ahead_ms = HintAgeCutoff(100.0), 1_000.0, 0
    hints: list[tuple[float, int]] = []  # when each was stored, and its timestamp
    calm = [(1.0, 0)] * 202
    for passed_s, jump_ms in [*jumps, *calm]:
        now_s += passed_s
        ahead_ms += jump_ms
        wall_ms = int(now_s * 1000) + ahead_ms
        before_ms = age.cutoff_ms(now_s, wall_ms)
        if before_ms is not None:
            assert all(now_s - at_s >= 99.99 for at_s, stamp in hints if stamp < before_ms)
        hints.append((now_s, wall_ms))
    assert before_ms is not None
    assert abs(before_ms - (wall_ms - 100_000)) <= 2


async def test_hint_removed_during_expiry_is_not_sent_to_the_primaries():
    """The key's tombstone may have been collected since, so sending could resurrect the value."""
    keeper = Keeper([N2, N3, N4])
    await keeper.keep(b"k")
    await keeper.grow_old()
    keeper.when_asked = lambda: keeper.store.remove_delivered(N2, K, VALUE, CommitWaiter())
    assert await keeper.look() == 0
    assert keeper.asked == [(N3, ReplicaGet)]


async def test_space_shortage_drops_only_hints_that_the_other_primaries_have():
    keeper = Keeper([N2, N3, N4])
    await keeper.keep(b"k", b"only copy")
    await keeper.give(N3)
    await keeper.give(N4)
    await keeper.expiry.drop_while_space_is_short(lambda: True)
    assert keeper.store.get(N2, K) is None
    assert keeper.store.get(N2, key(b"only copy")) == VALUE
    assert {kind for _, kind in keeper.asked} == {ReplicaGet}


async def test_expiry_does_not_swallow_unexpected_exceptions():
    keeper = Keeper([N2, N3, N4])
    await keeper.keep(b"k")
    keeper.when_asked = lambda: 1 / 0
    with pytest.raises(ZeroDivisionError):
        await keeper.expiry.drop_while_space_is_short(lambda: True)
    assert keeper.store.get(N2, K) == VALUE


async def test_hint_removed_after_it_was_listed_is_skipped():
    keeper = Keeper([N2, N3, N4])
    await keeper.keep(b"k")
    keeper.store.remove_delivered(N2, K, VALUE, CommitWaiter())
    await keeper.expiry.drop_while_space_is_short(lambda: True)
    assert (keeper.asked, keeper.store.hint_count) == ([], 0)
