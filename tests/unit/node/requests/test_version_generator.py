"""Writes to the own copy, detached writes, and the limits for siblings."""

import asyncio
import random
from functools import partial
from types import SimpleNamespace

import pytest

from dynamo.core.encoding.codec import decode_siblings, decode_value, encode_value
from dynamo.core.ids import ACTOR_BYTES, Key, encode_key
from dynamo.core.quorums.quorum import Conflicts
from dynamo.core.sizes import LOGGED_OBJECT_BYTES_MIN
from dynamo.core.values import TOUCH_TYPE, Value
from dynamo.core.versioning.siblings import EMPTY
from dynamo.errors import BadRequest, HintsFull, NotReady, StorageError
from dynamo.node.requests.writes.version_generator import SIBLINGS_MANY, PutChange, VersionGenerator
from dynamo.storage.hints.hints import HintStore
from dynamo.storage.memory_engine import CommitFault, MemoryEngine, SimulatedDisk
from dynamo.storage.objects import ObjectStore
from tests.unit.node.contexts import node_context

KEY = encode_key(Key(b"default", b"b", b"k"))


class _Node:
    """A store on a disk that can fail, and a clock that the test sets."""

    def __init__(
        self, *, siblings_max=100, siblings_bytes_max=60 * 2**20, synchronised_now_ms=lambda: 0
    ) -> None:
        self.now_s = 0.0
        self.engine = MemoryEngine(SimulatedDisk())
        self.others = EMPTY
        self.detached: list[bytes] = []
        rng = random.Random(1)
        self.versions = VersionGenerator(
            node_context(
                rng=rng,
                clock_s=lambda: self.now_s,
                siblings_max=siblings_max,
                siblings_bytes_max=siblings_bytes_max,
            ),
            SimpleNamespace(synchronised_now_ms=synchronised_now_ms, now_ms=lambda: 0),
            SimpleNamespace(
                objects=ObjectStore(self.engine, lambda key: 0, rng),
                hints=HintStore(self.engine, lambda key: 0),
                engine=self.engine,
                merged_copy_and_hints=lambda _key: self.others,
            ),
        )
        self.versions.on_detached.append(self.detached.append)

    async def write(self, body: bytes = b"v") -> bytes | None:
        """Write blindly to the own copy, and wait for the commit."""
        ended: asyncio.Future[StorageError | None] = asyncio.get_running_loop().create_future()
        update = partial(self.versions.state_after_put, _new(body))
        if states := self.versions.change_own_copies([(KEY, update)], ended.set_result):
            await ended
        return states[0] if states else None

    def write_detached(self, new, check=lambda state: None):
        return self.versions.state_without_local_copy(new, check)


def _new(body=b"v", context=None, conflicts=Conflicts.SIBLINGS) -> PutChange:
    encoded = encode_value(Value(body=body))
    return PutChange(KEY, encoded, context or {}, conflicts)


def _actors(state: bytes | None) -> set[bytes]:
    assert state is not None
    return set(decode_siblings(state).context())


async def test_local_writes_share_actor() -> None:
    node = _Node()
    assert _actors(await node.write()) == _actors(await node.write())


async def test_write_exceeding_sibling_limit_is_rejected() -> None:
    node = _Node(siblings_max=3)
    for _ in range(3):
        await node.write()
    for _ in range(2):
        with pytest.raises(BadRequest):
            await node.write()


async def test_high_sibling_count_is_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    node = _Node()
    for _ in range(SIBLINGS_MANY - 1):
        await node.write()
    assert not caplog.records
    await node.write()
    await node.write()
    [record] = caplog.records
    assert record.getMessage() == "large object detected"
    assert vars(record)["siblings"] == SIBLINGS_MANY
    assert (vars(record)["bucket"], vars(record)["key"]) == ("b'b'", "b'k'")


async def test_each_write_of_a_large_object_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    node = _Node()
    await node.write(bytes(LOGGED_OBJECT_BYTES_MIN - 1000))
    assert not caplog.records
    await node.write(bytes(1000))
    assert [vars(record)["siblings"] for record in caplog.records] == [2]
    assert vars(caplog.records[0])["bytes"] >= LOGGED_OBJECT_BYTES_MIN


async def test_write_exceeding_total_sibling_size_is_rejected() -> None:
    node = _Node(siblings_bytes_max=10_000)
    large = bytes(5_000)
    await node.write(large)
    with pytest.raises(BadRequest):
        await node.write(large)
    assert await node.write(b"small") is not None


async def test_local_writes_back_off_after_failed_commit() -> None:
    node = _Node()
    for pause_s in (1.0, 2.0, 4.0):
        node.engine.fail_next_commit(CommitFault.FULL)
        assert await node.write() is not None
        node.now_s += pause_s - 0.01
        assert await node.write() is None
        node.now_s += 0.01
    assert await node.write() is not None, "the pause is over"
    node.engine.fail_next_commit(CommitFault.FULL)
    await node.write()
    node.now_s += 1.0
    assert await node.write() is not None


async def test_detached_writes_share_an_actor_until_a_node_returns() -> None:
    node = _Node()
    first = _actors(node.write_detached(_new()))
    assert _actors(node.write_detached(_new())) == first
    assert {len(actor) for actor in first} == {ACTOR_BYTES}
    node.versions.forget_all_detached_writes()
    assert not _actors(node.write_detached(_new())) & first


async def test_detached_writes_are_reported_and_kept_until_forgotten() -> None:
    node = _Node()
    await node.write()
    assert (node.detached, node.versions.has_writes_without_local_copy()) == ([], False)
    for _ in range(2):
        node.write_detached(_new())
    assert (node.detached, node.versions.has_writes_without_local_copy()) == ([KEY, KEY], True)
    node.versions.forget_detached_writes(KEY)
    assert not node.versions.has_writes_without_local_copy()


async def test_local_write_drops_detached_writes() -> None:
    node = _Node()
    first = _actors(node.write_detached(_new()))
    await node.write()
    assert not _actors(node.write_detached(_new())) & first


ONE_VALUE = [Conflicts.LATEST, Conflicts.LAST_WRITE_WINS]


def keep_hint(node, new):
    """Make a detached write, and keep it as a hint."""
    node.others = node.others.merge(decode_siblings(node.write_detached(new)))


@pytest.mark.parametrize("conflicts", ONE_VALUE)
@pytest.mark.parametrize("size", [1, 20 * 2**20], ids=["small", "large"])
async def test_blind_detached_writes_do_not_accumulate_without_siblings(conflicts, size):
    node = _Node()
    for number in range(4):
        keep_hint(node, _new(b"%d" % number + bytes(size), conflicts=conflicts))
        if number == 1:
            node.versions.forget_all_detached_writes()
    [(_, value)] = node.others.dots()
    assert decode_value(value).body[:1] == b"3"


@pytest.mark.parametrize("conflicts", ONE_VALUE)
async def test_outages_do_not_grow_clock_without_siblings(conflicts):
    node, at_primaries = _Node(), EMPTY
    for number in range(20):
        state = node.write_detached(_new(b"%d" % number, conflicts=conflicts))
        at_primaries = at_primaries.merge(decode_siblings(state))
        node.versions.forget_all_detached_writes()
    assert len(at_primaries.version_vector()) == 1
    assert [decode_value(value).body for _, value in at_primaries.dots()] == [b"19"]


@pytest.mark.parametrize("end", [{"deleted": True}, {"expires_at_ms": 1}], ids=["delete", "expiry"])
async def test_later_outage_keeps_detached_tombstone_or_expiring_value(end):
    node, ending = _Node(), encode_value(Value(body=b"", **end))
    first = decode_siblings(node.write_detached(PutChange(KEY, ending, {}, Conflicts.LATEST)))
    node.versions.forget_all_detached_writes()
    second = decode_siblings(node.write_detached(_new(conflicts=Conflicts.LATEST)))
    assert len(first.merge(second)) == 2


async def test_detached_write_builds_on_hints_from_other_coordinators():
    node = _Node()
    keep_hint(node, _new(b"deleted"))
    node.others = node.others.write(bytes(8), _new(b"theirs").value, node.others.context(), 0)
    after = decode_siblings(node.write_detached(_new(b"new")))
    assert {decode_value(value).body for _, value in after.dots()} == {b"theirs", b"new"}


async def test_no_detached_write_is_lost_when_the_policy_changes():
    node = _Node()
    keep_hint(node, _new(b"one", conflicts=Conflicts.LATEST))
    keep_hint(node, _new(b"two"))
    keep_hint(node, _new(b"three"))
    assert len(node.others) == 3
    keep_hint(node, _new(b"four", conflicts=Conflicts.LATEST))
    assert len(node.others) == 1


async def test_key_limits_apply_to_detached_writes():
    node = _Node(siblings_max=3, siblings_bytes_max=10_000)
    for _ in range(3):
        keep_hint(node, _new())
    with pytest.raises(BadRequest):
        node.write_detached(_new())
    node.versions.forget_all_detached_writes()
    with pytest.raises(BadRequest):
        node.write_detached(_new())
    keep_hint(node, _new(bytes(9_000), context=node.others.context()))
    with pytest.raises(BadRequest):
        node.write_detached(_new(bytes(2_000)))
    keep_hint(node, _new(bytes(2_000), context=node.others.context()))
    assert len(node.others) == 1


def refuse(_state):
    raise HintsFull("no room")


async def test_rejected_detached_write_is_discarded():
    node = _Node()
    before = node.write_detached(_new(b"one"))
    with pytest.raises(HintsFull):
        node.write_detached(_new(b"refused"), refuse)
    after = node.write_detached(_new(b"two"))
    bodies = {decode_value(value).body for _, value in decode_siblings(after).dots()}
    assert bodies == {b"one", b"two"}
    assert _actors(after) == _actors(before)


@pytest.mark.parametrize("conflicts", [Conflicts.SIBLINGS, *ONE_VALUE])
async def test_discarded_write_is_excluded_from_next_write(conflicts):
    node = _Node()
    state = node.write_detached(refused := _new(b"refused", conflicts=conflicts))
    assert refused.replaces_all_values or node.versions.discard_unsent(KEY, state)
    after = node.write_detached(_new(b"next"))
    assert [decode_value(value).body for _, value in decode_siblings(after).dots()] == [b"next"]


async def test_write_included_in_later_write_cannot_be_discarded():
    node = _Node()
    first = node.write_detached(_new(b"one"))
    second = node.write_detached(_new(b"two"))
    assert not node.versions.discard_unsent(KEY, first)
    assert node.versions.discard_unsent(KEY, second)
    assert not node.versions.discard_unsent(KEY, first)


async def test_touch_without_a_local_copy_is_rejected() -> None:
    node = _Node()
    touch = Value(body=b"", content_type=TOUCH_TYPE, deleted=True, expires_at_ms=1_000)
    with pytest.raises(NotReady):
        node.write_detached(PutChange(KEY, encode_value(touch), {}, Conflicts.SIBLINGS))
    assert node.detached == []


async def test_write_with_an_outdated_context_needs_no_synchronised_clock() -> None:
    node = _Node(synchronised_now_ms=pytest.fail)
    outdated = decode_siblings(await node.write(b"first")).context()
    held = decode_siblings(await node.write(b"second"))
    put = _new(context=outdated, conflicts=Conflicts.LATEST)
    node.versions.state_after_put(put, held, next(iter(outdated)), 2)
    assert [value.body for value in put.hidden] == [b"second"]
