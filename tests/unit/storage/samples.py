"""Keys, states and writes as the tests of the stores need them."""

import asyncio
import random

from dynamo.core.encoding.codec import decode_siblings, encode_siblings, encode_value
from dynamo.core.ids import Actor, Key, encode_key
from dynamo.core.sizes import LARGE_STATE_BYTES_MIN
from dynamo.core.values import Value
from dynamo.core.versioning.siblings import EMPTY
from dynamo.storage.engine import PutRow
from dynamo.storage.memory_engine import MemoryEngine, SimulatedDisk
from dynamo.storage.objects import ObjectStore
from dynamo.storage.tables import Table

A, B = Actor(b"actor--a"), Actor(b"actor--b")


def key(name, bucket=b"cart"):
    return encode_key(Key(b"default", bucket, name))


def value(text):
    return encode_value(Value(body=text))


TOMBSTONE = encode_value(Value(body=b"", deleted=True))


def state(actor, *texts):
    """Encoded siblings of one actor, each text written without a context."""
    siblings = EMPTY
    for text in texts:
        siblings = siblings.write(actor, value(text), {}, 0)
    return encode_siblings(siblings)


def deleted(actor):
    """Encoded siblings of a deleted key."""
    return encode_siblings(EMPTY.write(actor, TOMBSTONE, {}, 0))


def blind(text):
    """A write without a context."""
    return within({}, text)


def within(context, text):
    """A write by a client that was shown `context`."""
    return lambda siblings, actor, floor: siblings.write(actor, value(text), context, floor)


def texts(encoded):
    """The live values of encoded siblings, tombstones too."""
    assert encoded is not None
    return sorted(bytes(live) for _, live in decode_siblings(encoded).dots())


def objects_read_on_loop(engine):
    """A list of the storage keys of the objects that the event loop would wait for from now on.

    Those are the large ones, and those that are not in the cache, which this empties.
    """
    storage_keys, stalls = [], []
    get, scan, on_stall = engine.get, engine.scan, engine.on_stall

    def note(table, rows):
        if table is Table.OBJECTS:
            storage_keys.extend(
                key for key, record in rows if stalls or len(record) >= LARGE_STATE_BYTES_MIN
            )
        stalls.clear()

    def noted_get(table, storage_key):
        note(table, [(storage_key, (record := get(table, storage_key)) or b"")])
        return record

    def noted_scan(table, *bounds):
        note(table, rows := scan(table, *bounds))
        return rows

    engine.cache.evict_all()
    engine.get, engine.scan = noted_get, noted_scan
    engine.on_stall = lambda table: (stalls.append(table), on_stall(table))
    return storage_keys


class CommitWaiter:
    """An `OnCommit` that can be waited for."""

    def __init__(self):
        self._result = asyncio.get_running_loop().create_future()

    def __call__(self, error):
        self._result.set_result(error)

    @property
    def is_done(self):
        return self._result.done()

    async def error(self):
        return await self._result


class Opened:
    """An object store, all of whose keys are in partition 7, and what is under it."""

    def __init__(self, disk=None, *, queued_bytes_max=2**20):
        self.disk = disk if disk is not None else SimulatedDisk()
        self.engine = MemoryEngine(self.disk, queued_bytes_max=queued_bytes_max)
        self.store = ObjectStore(self.engine, lambda key: 7, random.Random(random.random()))

    async def write(self, key, update):
        commit = CommitWaiter()
        encoded = write_one(self.store, key, update, commit)
        assert await commit.error() is None
        return encoded

    async def merge(self, key, incoming):
        commit = CommitWaiter()
        self.store.merge(key, incoming, commit)
        assert not commit.is_done
        assert await commit.error() is None

    def corrupt(self, key):
        storage_key = (7).to_bytes(2, "big") + key
        record = self.disk.get(Table.OBJECTS, storage_key)
        assert record is not None
        self.disk.apply(PutRow(Table.OBJECTS, storage_key, record[:-1] + b"?"))


def write_one(store, key, update, on_done):
    """A batch of one write; returns its encoded state."""
    return store.write_batch([(key, update)], on_done)[0]
