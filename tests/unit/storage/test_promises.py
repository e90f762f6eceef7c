"""A Paxos promise applies immediately, but is confirmed only once it is durable."""

import pytest

from dynamo.storage.memory_engine import MemoryEngine, SimulatedDisk
from dynamo.storage.promises import PaxosPromiseStore
from tests.unit.storage.samples import CommitWaiter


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
