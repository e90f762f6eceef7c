"""Writes keys straight into the stores of a local cluster, dozens of times as fast as clients can.

The keys are Redis strings of database 0, named `k:000000000` and so on. Every second one has a TTL.
Their states are copies of two that the cluster itself has made, so they suit any release.
"""

import asyncio
import os
import time
from collections import defaultdict
from contextlib import ExitStack, asynccontextmanager

import lmdb

from dynamo.client.client import Client
from dynamo.core.merkle import hash_halves, key_position_in_tree
from dynamo.core.objects.dead_keys import death_ms
from dynamo.storage.hints.hint_format import HintRow, hint_storage_key, replace_hint_operations
from dynamo.storage.records import PARTITION_BYTES, partition_prefix, seal, unseal
from dynamo.storage.tables import Table
from dynamo.storage.tree_index import entry_operation, entry_storage_key, state_digest
from dynamo.storage.tree_snapshots import HEADER_KEY
from tests.support.redis_client import connected

_SAMPLES = (b"sample:lasting", b"sample:expires")


@asynccontextmanager
async def stopped(cluster, stays_down=None):
    """Stop all nodes, give their open stores by name, and start them again."""
    nodes = cluster.nodes.values()
    await asyncio.gather(*(node.stop(120) for node in nodes))
    with ExitStack() as opened:
        stores = {node.node_id: opened.enter_context(_store_of(node)) for node in nodes}
        yield stores
        for store in stores.values():  # the stored hash trees are out of date
            _void_snapshots(store)
    nodes = [node for node in nodes if node.node_id != stays_down]
    await asyncio.gather(*(node.restart() for node in nodes))
    await cluster.wait_until_connected()
    for node in nodes:
        async with node.client(60) as client:
            while (await client.stats())["trees_unloaded"]:  # noqa: ASYNC110  another process
                await asyncio.sleep(0.5)


def _store_of(node):
    [data] = node.settings_path.parent.rglob("data.mdb")
    return lmdb.open(str(data.parent), map_size=2**40, max_dbs=32, sync=False)


def _void_snapshots(store):
    with store.begin(store.open_db(Table.META.encode()), write=True) as writing:
        writing.delete(HEADER_KEY)


async def preload(cluster, keys, *, value_bytes=200, ttl_s=86_400, name=b"k", hinted=None):
    """Add keys to a running cluster that `serves_redis`. It is restarted for that.

    The node `hinted` stays down and does not get its keys: the other replicas keep hints for it.
    """
    async with connected(cluster.nodes["n1"].config.redis_port) as redis:
        value, (lasting, expires) = os.urandom(value_bytes), _SAMPLES
        await redis.pipeline(("SET", lasting, value), ("SET", expires, value, "EX", ttl_s))
    async with Client(cluster.urls) as client:
        replicas = (await client.placement())["replicas"]
    async with stopped(cluster, hinted) as stores:
        bucket, states = _samples(stores.values())
        pattern = bucket.replace(b"%", b"%%") + name + b":%09d"
        numbers = defaultdict(list)
        for number in range(keys):
            numbers[hash_halves(pattern % number)[0] * len(replicas) >> 64].append(number)
        for partition in sorted(numbers):
            pairs = [(pattern % number, states[number % 2]) for number in numbers[partition]]
            holders = [node for node in replicas[partition] if node != hinted]
            rows = _rows(partition, pairs, {state: death_ms(state) for state in states})
            for node in holders:
                _write(stores[node], rows)
            if hinted in replicas[partition]:
                _write(stores[holders[0]], _hints(hinted, partition, pairs))


async def empty(cluster):
    """Remove all keys, as if they were deleted and collected."""
    async with stopped(cluster) as stores:
        for store in stores.values():
            with store.begin(write=True) as writing:
                for table in Table.OBJECTS, Table.TREES, Table.EXPIRIES:
                    writing.drop(store.open_db(table.encode(), writing), delete=False)


def _samples(stores):
    """What the encoded keys begin with, and a state without and with a TTL."""
    found = {}
    for store in stores:
        with store.begin(store.open_db(Table.OBJECTS.encode())) as reading:
            places = reading.cursor().iternext(values=False)
            for place in (place for place in places if place.endswith(_SAMPLES)):
                found.update([unseal(place, PARTITION_BYTES, reading.get(place))])
    bucket = max(found).removesuffix(_SAMPLES[0])
    return bucket, [found[bucket + name] for name in _SAMPLES]


def _rows(partition, pairs, deaths_ms):
    objects, trees, expiries, prefix = [], [], [], partition_prefix(partition)
    for key, state in pairs:
        place = prefix + key
        objects.append((place, seal(place, key, state)))
        entry = entry_operation(
            entry_storage_key(partition, key_position_in_tree(key), key),
            key,
            state_digest(key, state),
        )
        trees.append((entry.key, entry.value))
        if at_ms := deaths_ms[state]:
            expiries.append((place, at_ms.to_bytes(8) + len(state).to_bytes(4)))
    return {Table.OBJECTS: objects, Table.TREES: sorted(trees), Table.EXPIRIES: expiries}


def _hints(target, partition, pairs):
    rows, now_ms = defaultdict(list), time.time_ns() // 10**6
    for key, state in pairs:
        sequence = int(key.rpartition(b":")[2]) + 1  # as written: in no order of partitions
        row = HintRow(target, sequence, sequence, now_ms, len(key) + len(state), key)
        for put in replace_hint_operations(
            hint_storage_key(target, partition, key), None, row, state
        ):
            rows[put.table].append((put.key, put.value))
    return rows


def _write(store, rows):
    with store.begin(write=True) as writing:
        for table, pairs in rows.items():
            writing.cursor(store.open_db(table.encode(), writing)).putmulti(pairs)
