"""A Paxos promise applies immediately, but is confirmed only once it is durable."""

import random

import pytest

from dynamo.core.encoding.codec import encode_siblings, encode_value, plain_kind_of
from dynamo.core.values import Value
from dynamo.core.versioning.siblings import EMPTY
from dynamo.storage.memory_engine import MemoryEngine, SimulatedDisk
from dynamo.storage.objects import ObjectStore
from dynamo.storage.promises import PaxosPromiseStore
from tests.unit.storage.samples import A, CommitWaiter, key, value

pytestmark = pytest.mark.core


@pytest.mark.parametrize("disk_fails", [False, True])
@pytest.mark.parametrize(("term", "floor_us"), [(b"term", 0), (b"", 7)])
async def test_a_promise_is_confirmed_only_when_it_is_durable(term, floor_us, disk_fails):
    (disk := SimulatedDisk()).exhausted = disk_fails
    promises = PaxosPromiseStore(MemoryEngine(disk), 1, b"")
    promises.promise({0: term}, floor_us, stored := CommitWaiter())
    assert (promises.terms, promises.floor_us) == ([term], floor_us)
    assert not promises.has_promised(0, term, floor_us)
    await stored.error()
    assert promises.has_promised(0, term, floor_us) is not disk_fails


async def test_floor_rises_when_a_plain_value_replaces_a_stamped_one():
    stamp = bytes(4) + b"\x01" * 32
    stamped = Value(
        body=b"old", content_type="", modified_at_ms=2**40, datatype_state=b"\xc4\x24" + stamp
    )
    old = EMPTY.write(A, encode_value(stamped), {}, 0)
    new = old.write(A, value(b"new"), old.context(), 1)
    engine = MemoryEngine(SimulatedDisk())
    promises = PaxosPromiseStore(engine, 1, b"")
    objects = ObjectStore(engine, lambda _key: 0, random.Random(1), [promises])
    for state in map(encode_siblings, (old, new)):
        assert plain_kind_of(state)
        assert promises.floor_us == 0
        objects.merge(key(b"k"), state, stored := CommitWaiter())
        assert await stored.error() is None
    assert promises.floor_us > 0
